package netstack

import (
	"errors"
	"fmt"
	"io/fs"
	"strings"
	"syscall"

	"github.com/ovnd/ovnd/internal/model/directory"
)

// A PortError says why a node cannot publish a port, and how to fix it.
type PortError struct {
	Node string // host name
	Port directory.Port
	Err  error
}

// Error contains the node, the port, the reason and the remedy.
func (e *PortError) Error() string {
	return fmt.Sprintf("node %s cannot publish port %d/%s: %s", e.Node, e.Port.Published, e.Port.Protocol, e.reason())
}

// Unwrap returns the reason.
func (e *PortError) Unwrap() error { return e.Err }

func (e *PortError) reason() string {
	switch {
	case errors.Is(e.Err, fs.ErrPermission):
		return fmt.Sprintf("permission denied, and the alternative ports are in use (%s): choose a port of 1024 or more, or lower net.ipv4.ip_unprivileged_port_start on that node",
			strings.Trim(fmt.Sprint(directory.StandIns(e.Port.Published)), "[]"))
	case errors.Is(e.Err, syscall.EADDRINUSE):
		return "another program or a container uses it: stop that program or container, or choose another port"
	case errors.Is(e.Err, syscall.EADDRNOTAVAIL):
		return `the machine no longer has the node's address: run "ovnd down" and "ovnd up --advertise-addr ADDR" with one of its addresses`
	case errors.Is(e.Err, syscall.EMFILE), errors.Is(e.Err, syscall.ENFILE):
		return "too many open files: raise the limit (ulimit -n) and restart the node"
	}
	return e.Err.Error()
}
