package listeners

import (
	"github.com/ovnd/ovnd/internal/proctree"
	"github.com/ovnd/ovnd/netstack/proxy"
)

func list(_ []proctree.Process, own map[int]bool) (sockets []Socket, err error) {
	for _, protocol := range []string{"tcp", "udp"} {
		bound, err := proxy.BoundSockets(protocol == "udp")
		if err != nil {
			return nil, err
		}
		for _, s := range bound {
			sockets = append(sockets, Socket{protocol, s.Addr, own[s.PID]})
		}
	}
	return sockets, nil
}
