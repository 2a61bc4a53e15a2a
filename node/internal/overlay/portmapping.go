package overlay

import (
	"context"
	"net/netip"

	"github.com/ovnd/ovnd/internal/nattraversal/portmap"
)

// portMapping is the configuration of a traversal's port mapping.
type portMapping struct {
	off         bool
	stateFile   string
	networkNews chan struct{} // has an element after a change of the machine's network
}

// mapPort keeps the data port mapped by the router until ctx ends. If port mapping is off, it only
// removes what an earlier run has left there.
func (t *traversal) mapPort(ctx context.Context) {
	run := portmap.Run
	if t.mapping.off {
		run = portmap.Release
	}
	err := run(ctx, portmap.Config{
		Internal:  netip.AddrPortFrom(netip.IPv4Unspecified(), t.data.Port()),
		StateFile: t.mapping.stateFile, NetworkChanged: t.mapping.networkNews, Log: t.log,
		Changed: func(m portmap.Mapping, ok bool) {
			if !ok {
				m = portmap.Mapping{}
			}
			t.SetMapped(m.External)
		},
	})
	if err != nil {
		t.log.Info("the router has not mapped a port to this node", "error", err)
	}
}
