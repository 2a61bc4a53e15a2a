//go:build linux

package doctor

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"

	"github.com/ovnd/ovnd/internal/diagnose"
	"github.com/ovnd/ovnd/internal/host/netmon"
	"github.com/ovnd/ovnd/internal/host/subnets"
)

// neighbours checks for other overlay networks on this machine.
func (h *host) neighbours(context.Context) []diagnose.Finding {
	var findings []diagnose.Finding
	if links, err := netlink.LinkList(); err != nil {
		findings = append(findings, warn("other overlays", "", "interfaces cannot be listed: %v", err))
	} else {
		findings = append(findings, overlays(links))
	}
	if h.cfg.NodePID == 0 { // a swarm has chosen its subnets
		findings = append(findings, addressPool())
	}
	return findings
}

// kinds identifies devices of other overlays and container engines by the prefix of
// their names.
var kinds = []struct{ prefix, by string }{
	{"docker_gwbridge", "Docker Swarm"},
	{"docker", "Docker"},
	{"br-", "Docker"},
	{"podman", "Podman"},
	{"cni-podman", "Podman"},
	{"flannel", "flannel"},
	{"cilium", "Cilium"},
	{"cali", "Calico"},
	{"vxlan.calico", "Calico"},
	{"kube-ipvs", "kube-proxy"},
	{"weave", "Weave Net"},
	{"cni", "Kubernetes"},
	{"ovs-system", "Open vSwitch"},
	{"genev_sys", "Open vSwitch"},
	{"tailscale", "Tailscale"},
	{"zt", "ZeroTier"},
	{"nebula", "Nebula"},
	{"wg", "WireGuard"},
}

// linkTypes identifies devices by type (rtnetlink(7)), whatever their names.
var linkTypes = map[string]string{"vxlan": "VXLAN", "geneve": "Geneve", "wireguard": "WireGuard", "openvswitch": "Open vSwitch"}

func overlays(links []netlink.Link) diagnose.Finding {
	var found []string
	for _, l := range links {
		name, by := l.Attrs().Name, linkTypes[l.Type()]
		for _, k := range kinds {
			if strings.HasPrefix(name, k.prefix) {
				by = joinKinds(k.by, by)
				break
			}
		}
		if v, isVXLAN := l.(*netlink.Vxlan); isVXLAN {
			by += fmt.Sprintf(", port %d/udp", v.Port)
		}
		if by != "" {
			found = append(found, fmt.Sprintf("%s (%s)", name, by))
		}
	}
	if found == nil {
		return ok("other overlays", "none seen")
	}
	slices.Sort(found)
	return ok("other overlays", "%s: no problem if the ports above are free", strings.Join(found, ", "))
}

func joinKinds(by, kind string) string {
	if kind == "" || kind == by {
		return by
	}
	return by + ", " + kind
}

// vxlanAt returns the kernel's VXLAN device that uses a UDP port, or "".
func vxlanAt(port uint16) string {
	links, err := netlink.LinkList()
	if err != nil {
		return ""
	}
	for _, l := range links {
		if v, isVXLAN := l.(*netlink.Vxlan); isVXLAN && v.Port == int(port) {
			return v.Name
		}
	}
	return ""
}

// addressPool reports from which addresses a new swarm takes its subnets.
func addressPool() diagnose.Finding {
	used, err := netmon.MachineRoutes()
	if err != nil {
		return warn("address pool", "", "unknown: %v", err)
	}
	return judgePool(used)
}

// judgePool evaluates the networks that this machine uses itself.
func judgePool(used []netip.Prefix) diagnose.Finding {
	pool, hides := subnets.ChoosePool(used)
	switch {
	case hides:
		return warn("address pool", "if the swarm's tasks need those hosts, give a new swarm a range in which this machine has no routes: ovnd up --default-addr-pool RANGE",
			"this machine has routes in all ranges from which swarms take their subnets: a new swarm takes them from %s, and its tasks do not reach outside hosts in their subnets", pool)
	case pool != subnets.DefaultPool:
		return ok("address pool", "a new swarm takes its subnets from %s, because this machine has routes in %s", pool, subnets.DefaultPool)
	}
	return ok("address pool", "a new swarm takes its subnets from %s", pool)
}
