"""What happened in a run, for people: its recording is cut to what matters, and then told as text or drawn."""
