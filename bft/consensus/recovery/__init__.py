"""The parts that let a replica recover after a restart, after losing messages, or after falling behind."""
