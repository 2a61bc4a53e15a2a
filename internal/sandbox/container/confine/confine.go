// Package confine determines the rights of a container's processes: Docker's default
// capabilities and seccomp profile, changed by options. The node does this once for
// each container, so that shims start without the large tables that it needs.
package confine

import (
	"fmt"
	"slices"
	"strings"

	"github.com/ovnd/ovnd/internal/sandbox/container"
)

// Docker returns Docker's defaults, changed by --cap-add and --cap-drop.
func Docker(add, drop []string) (container.Confinement, error) {
	caps, err := leave(add, drop)
	if err != nil {
		return container.Confinement{}, err
	}
	f, err := filters(caps)
	return container.Confinement{Capabilities: caps, Filters: f, MaskedPaths: MaskedPaths(), ReadonlyPaths: ReadonlyPaths()}, err
}

// WithoutProfile returns c without Docker's seccomp profile, as --privileged and
// --security-opt seccomp=unconfined want it.
func WithoutProfile(c container.Confinement) container.Confinement {
	c.Filters = c.Filters[:1] // the answers about owners stay
	return c
}

// defaultCapabilities are the capabilities that a container's root has by default in
// Docker.
var defaultCapabilities = []string{
	"CHOWN", "DAC_OVERRIDE", "FSETID", "FOWNER", "MKNOD", "NET_RAW", "SETGID", "SETUID", "SETFCAP", "SETPCAP",
	"NET_BIND_SERVICE", "SYS_CHROOT", "KILL", "AUDIT_WRITE",
}

// leave returns the default capabilities, changed by add and drop. These have names as for --cap-add.
func leave(add, drop []string) ([]string, error) {
	caps := defaultCapabilities
	for _, change := range []struct {
		names []string
		add   bool
	}{{drop, false}, {add, true}} {
		names, err := normalCapabilities(change.names)
		if err != nil {
			return nil, err
		}
		if change.add {
			caps = slices.Concat(caps, names)
		} else {
			caps = slices.DeleteFunc(slices.Clone(caps), func(c string) bool { return slices.Contains(names, c) })
		}
	}
	return slices.Compact(slices.Sorted(slices.Values(caps))), nil
}

func normalCapabilities(names []string) (out []string, err error) {
	for _, n := range names {
		c := strings.TrimPrefix(strings.ToUpper(n), "CAP_")
		switch {
		case c == "ALL":
			out = append(out, container.Capabilities...)
		case !slices.Contains(container.Capabilities, c):
			return nil, fmt.Errorf("there is no capability %q", n)
		default:
			out = append(out, c)
		}
	}
	return out, nil
}
