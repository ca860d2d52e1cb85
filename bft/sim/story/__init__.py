"""What happened in a run, for people: it is recorded, cut to what matters, and then told as text or drawn."""
