"""Times each feature through each interface that users call. `main` describes the method."""
