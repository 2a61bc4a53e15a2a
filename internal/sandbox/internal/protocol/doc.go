// Package protocol has everything that passes between a shim and the processes that
// control it: its configuration (config.go, task.go), the messages (message.go), their
// socket (conn.go) and the shim's end of the connection to the node (link.go).
//
// Both sides run this code: the node and `ovnd run` on one, the shim and `ovnd attach` on
// the other. A shim outlives its node, so the messages between them must stay compatible
// across versions: see [Version]. The configuration and the control messages pass between
// processes of one binary and may change.
package protocol
