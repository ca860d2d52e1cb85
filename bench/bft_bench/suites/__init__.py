"""Measurements that consist of several runs, such as `bft bench suite` and the comparison of two builds."""
