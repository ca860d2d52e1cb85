"""The contract between a replica and any service: `StateMachine`, contexts, results, events and grants."""
