// Package access has the commands that connect programs of this machine to networks: run, attach,
// plugin, proxy, forward, expose, nc, ping and env. It also has check and fault.
package access
