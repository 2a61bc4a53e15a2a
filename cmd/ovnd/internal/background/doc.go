// Package background runs a node or guest as a daemon. It starts the process and waits until it is ready,
// rotates its log, stores its options, stops and upgrades it, and hands it to systemd. It knows no commands.
package background
