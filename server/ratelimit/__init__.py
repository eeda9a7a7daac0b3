"""Request rate limits, counted in one process or shared through Redis."""
