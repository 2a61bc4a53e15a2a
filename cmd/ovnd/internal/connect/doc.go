// Package connect has the commands that connect programs of this machine to networks without a network device:
// run, proxy, forward, expose, nc and env.
package connect
