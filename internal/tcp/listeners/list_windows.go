package listeners

import (
	"github.com/ovnd/ovnd/internal/proc/proctree"
)

func list(_ []proctree.Process, own map[int]bool) (sockets []Socket, err error) {
	for _, protocol := range []string{"tcp", "udp"} {
		bound, err := SocketTable(protocol == "udp")
		if err != nil {
			return nil, err
		}
		for _, s := range bound {
			if protocol == "udp" || s.Remote.Addr().IsUnspecified() {
				sockets = append(sockets, Socket{protocol, s.Local, own[int(s.Owner)]})
			}
		}
	}
	return sockets, nil
}
