"""The requests of a user without rights on the cluster, for the suite `tenant-limits`."""
