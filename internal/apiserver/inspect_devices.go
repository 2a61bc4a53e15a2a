package apiserver

import (
	"net/netip"

	"github.com/ovnd/ovnd/internal/model/directory"
)

// A device is an external VXLAN device, as `network inspect --verbose` shows it.
type device struct {
	Name  string
	IP    netip.Addr
	Port  uint16 `json:",omitempty"` // 0: the swarm's data port
	Hosts []deviceHost
}

type deviceHost struct {
	Address    netip.Addr
	MacAddress string
}

// devices returns the external VXLAN devices of a network, with the hosts that this node knows behind each.
func devices(backend NetworkBackend, snap *directory.Snapshot) (list []device) {
	if snap == nil {
		return nil
	}
	hosts := make(map[string][]deviceHost)
	for _, h := range backend.DeviceHosts(snap) {
		hosts[h.Device] = append(hosts[h.Device], deviceHost{h.Addr, h.MAC.String()})
	}
	for _, v := range snap.StaticVTEPs {
		list = append(list, device{Name: v.Name, IP: v.VTEP, Port: v.Port, Hosts: append([]deviceHost{}, hosts[v.Name]...)}) // not null
	}
	return list
}
