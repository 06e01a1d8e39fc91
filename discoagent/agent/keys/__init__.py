"""The cluster keys and this node's own key.

files     reads the key files of the cluster and of the WAN
storage   the key files in the state directory
keyring   the keys in use
rotation  the operations on cluster keys, and their distribution to all agents
"""
