package cluster

import (
	"cmp"
	"slices"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/manager/state/store"

	"github.com/ovnd/ovnd/cluster/spec"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// Outline returns the networks, services and managers in this manager's copy of the store. It is empty on
// a worker.
func (g *guestStore) Outline() *model.Outline {
	o, node := new(model.Outline), g.raftNode()
	if node == nil {
		return o
	}
	addrs := make(map[string]string)
	for _, m := range node.GetMemberlist() {
		addrs[m.NodeID] = m.Addr
	}
	// These fail only for other selectors. Their results are sorted by ID.
	node.MemoryStore().View(func(tx store.ReadTx) {
		networks, _ := store.FindNetworks(tx, store.All)
		for _, n := range networks {
			if nw, err := spec.NetworkFromAPI(n); err == nil {
				o.Networks = append(o.Networks, nw)
			}
		}
		services, _ := store.FindServices(tx, store.ByRuntime("container"))
		for _, s := range services {
			o.Services = append(o.Services, outlineOf(s))
		}
		managers, _ := store.FindNodes(tx, store.ByRole(swarmapi.NodeRoleManager))
		for _, n := range managers {
			o.Managers = append(o.Managers, model.ManagerOutline{ID: n.ID, Hostname: spec.Hostname(n), Addr: addrs[n.ID], Down: isDown(n)})
		}
	})
	slices.SortFunc(o.Services, func(a, b model.ServiceOutline) int { return cmp.Compare(a.Name, b.Name) })
	return o
}

func outlineOf(s *swarmapi.Service) model.ServiceOutline {
	c := s.Spec.Task.GetContainer()
	o := model.ServiceOutline{
		ID: s.ID, Name: s.Spec.Annotations.Name, Image: c.Image, Hostname: c.Hostname, Env: c.Env,
		Networks: make(map[string]model.ServiceNetwork),
	}
	o.Way, _ = directory.ParseWay(s.Spec.Annotations.Labels[directory.LabelWay]) // checked at creation
	for _, n := range slices.Concat(s.Spec.Task.Networks, s.Spec.Networks) {
		o.Networks[n.Target] = model.ServiceNetwork{Aliases: n.Aliases}
	}
	if s.Endpoint == nil {
		return o
	}
	for _, vip := range s.Endpoint.VirtualIPs {
		o.Networks[vip.NetworkID] = model.ServiceNetwork{VIP: allocatedAddr(vip.Addr), Aliases: o.Networks[vip.NetworkID].Aliases}
	}
	for _, p := range s.Endpoint.Ports {
		port := directory.Port{Name: p.Name, Protocol: directory.Protocol(p.Protocol), Target: uint16(p.TargetPort), Published: uint16(p.PublishedPort)}
		if p.PublishMode == swarmapi.PublishModeIngress {
			o.Ports = append(o.Ports, port)
		} else {
			o.HostPorts = append(o.HostPorts, port)
		}
	}
	return o
}
