// Package access has the commands that connect programs of this machine to networks: run, attach,
// plugin, proxy, forward, expose, nc, ping and env.
package access
