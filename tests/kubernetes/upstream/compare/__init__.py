"""Records what the real kube-apiserver answers. See README.md in the folder above."""
