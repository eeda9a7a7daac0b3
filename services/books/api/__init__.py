"""What the books say over HTTPS: routes, exports and streams, in the frame that they share with the nodes' interface."""
