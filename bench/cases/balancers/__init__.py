"""The five load balancers of the manual, through the loss of an API, a gateway or a region."""
