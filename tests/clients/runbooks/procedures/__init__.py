"""Published etcd procedures."""
