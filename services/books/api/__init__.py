"""What the routes of every feature share: parameters, schemas, serializers, exports and event
streams. `app.routes` lists the routes.
"""
