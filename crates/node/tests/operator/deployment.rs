//! The systemd unit, the container file and the Kubernetes manifests.
