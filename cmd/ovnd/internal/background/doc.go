// Package background runs a node or guest as a daemon: it starts the process, waits until it is ready,
// and rotates its log. It knows no commands.
package background
