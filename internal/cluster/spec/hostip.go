package spec

import (
	"maps"
	"net/netip"
	"slices"
	"strings"

	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/label"
)

// hostIPLabels returns the keys of a service's labels that give a port its addresses, sorted.
func hostIPLabels(labels map[string]string) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(labels)), func(key string) bool { return !strings.HasPrefix(key, label.HostIP.Key) })
}

func hasHostIPs(s *swarmapi.ServiceSpec) bool {
	c := s.Task.GetContainer()
	return c != nil && len(hostIPLabels(c.Labels)) > 0
}

func hostIPLabel(p *swarmapi.PortConfig) string {
	port := portFromAPI(p)
	return label.HostIPKey(port.Published, port.Protocol.String())
}

// hostIPs returns the addresses at which a port opens. The zero address stands for the usual ones.
func hostIPs(p *swarmapi.PortConfig, labels map[string]string) (addrs []netip.Addr, err error) {
	key := hostIPLabel(p)
	list, ok := labels[key]
	if !ok || p.PublishMode != swarmapi.PublishModeHost {
		return []netip.Addr{{}}, nil
	}
	if addrs, err = label.ParseHostIPs(list); err != nil {
		return nil, invalid("label %s: %v", key, err)
	}
	return addrs, nil
}

// checkHostIPs refuses addresses that would have no effect, and so leave a port open to all.
func checkHostIPs(s *swarmapi.ServiceSpec) error {
	var p problems
	for _, key := range hostIPLabels(s.Annotations.Labels) {
		p.add(invalid("label %s is on the service, where it has no effect: set it on the containers, with --container-label", key))
	}
	ports := make(map[string]*swarmapi.PortConfig) // by label
	if s.Endpoint != nil && hasHostIPs(s) {
		for _, port := range s.Endpoint.Ports {
			if port.PublishMode == swarmapi.PublishModeHost {
				ports[hostIPLabel(port)] = port
			}
		}
	}
	labels := s.Task.GetContainer().Labels
	for _, key := range hostIPLabels(labels) {
		if ports[key] == nil {
			p.add(invalid("label %s: the service publishes no such port in host mode: publish it with mode=host, or remove the label", key))
			continue
		}
		_, err := hostIPs(ports[key], labels)
		p.add(err)
	}
	return p.err()
}
