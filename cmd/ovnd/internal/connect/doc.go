// Package connect has the commands that connect programs of this machine to networks: run, attach,
// plugin, proxy, forward, expose, nc and env.
package connect
