"""The examples, recipes and documented mistakes on real agents."""
