package docker

import (
	"fmt"
	"maps"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/docker/cli/cli/compose/template"
	"github.com/docker/go-connections/nat"

	"github.com/ovnd/ovnd/internal/model"
)

// A boundPort is a port of a stack file with an address of the machine. Docker's commands drop the address.
type boundPort struct {
	published, target uint16
	protocol          string
}

// hostAddresses replaces a service's ports that have an address by ports in host mode, with
// [model.LabelHostIP]. It adds the constraint itself, because an earlier manager would not.
func (t *translation) hostAddresses(name string, service mapping) error {
	entries, _ := service["ports"].([]any)
	var ports []any
	bound := make(map[boundPort]bool)
	addrs := make(map[string][]string) // by label
	for _, entry := range entries {
		found, addr, err := t.boundPorts(entry)
		if err != nil {
			return err
		}
		if len(found) == 0 {
			ports = append(ports, entry)
		}
		for _, p := range found {
			if label := model.HostIPLabel(p.published, p.protocol); !slices.Contains(addrs[label], addr) {
				addrs[label] = append(addrs[label], addr)
			}
			if !bound[p] {
				bound[p] = true
				ports = append(ports, mapping{"mode": "host", "published": int(p.published), "target": int(p.target), "protocol": p.protocol})
			}
		}
	}
	if len(bound) == 0 {
		return nil
	}
	t.changed, service["ports"] = true, ports
	t.note("service %s: a port with an address opens only on the node that runs the task, and a node runs one such task", name)
	for _, label := range slices.Sorted(maps.Keys(addrs)) {
		addLabel(service, label, strings.Join(addrs[label], ","))
	}
	placement := child(child(service, "deploy"), "placement")
	constraints, _ := placement["constraints"].([]any)
	placement["constraints"] = append(constraints, model.ConstraintHostIP)
	return nil
}

// boundPorts returns the ports of an entry of "ports", if it has an address other than that for all.
func (t *translation) boundPorts(entry any) (ports []boundPort, addr string, err error) {
	text, _ := entry.(string)
	long, _ := entry.(mapping)
	hostIP, hasAddr := long["host_ip"]
	if hasAddr {
		delete(long, "host_ip")
		t.changed, text = true, shortForm(long, fmt.Sprint(hostIP))
	}
	if text, err = template.Substitute(text, os.LookupEnv); err != nil {
		return nil, "", err
	}
	parsed, err := nat.ParsePortSpec(text)
	if err != nil && !hasAddr {
		return nil, "", nil //nolint:nilerr // Docker's command reports it
	}
	for _, p := range parsed {
		ip, err := netip.ParseAddr(p.Binding.HostIP)
		if err != nil || ip.IsUnspecified() {
			return nil, "", nil //nolint:nilerr // it has no address
		}
		published, err := strconv.ParseUint("0"+p.Binding.HostPort, 10, 16)
		if err != nil {
			return nil, "", fmt.Errorf("%q has a range of published ports for one target: choose one", text)
		}
		addr, ports = ip.String(), append(ports, boundPort{uint16(published), uint16(p.Port.Int()), p.Port.Proto()})
	}
	return ports, addr, err
}

// shortForm returns a port as "[ADDRESS]:PUBLISHED:TARGET/PROTOCOL".
func shortForm(long mapping, addr string) string {
	field := func(key string) string {
		if long[key] == nil {
			return ""
		}
		return fmt.Sprint(long[key])
	}
	return strings.TrimSuffix(fmt.Sprintf("[%s]:%s:%s/%s", strings.Trim(addr, "[]"), field("published"), field("target"), field("protocol")), "/")
}

// addLabel adds a label to a service's containers, in the form that the file uses.
func addLabel(service mapping, key, value string) {
	if list, ok := service["labels"].([]any); ok {
		service["labels"] = append(list, key+"="+value)
	} else {
		child(service, "labels")[key] = value
	}
}

// child returns the mapping at a key, and creates a missing one. It leaves another value for Docker's command to refuse.
func child(parent mapping, key string) mapping {
	m, ok := parent[key].(mapping)
	if !ok {
		m = make(mapping)
	}
	if parent[key] == nil {
		parent[key] = m
	}
	return m
}
