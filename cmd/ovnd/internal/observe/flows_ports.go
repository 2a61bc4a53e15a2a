package observe

import (
	"cmp"
	"maps"
	"math"
	"slices"

	"github.com/ovnd/ovnd/internal/policy"
)

// A client's ports count as changing, as those of passive FTP or RTP do, if enough of them are close together.
const (
	firstChanging = 1024 // lower ports are fixed
	minChanging   = 5
	// From this port on, fewer will do.
	firstHigh       = 16384
	minHighChanging = 3
)

// A portUse is one client's use of one protocol of a service.
type portUse struct {
	source   string
	protocol uint8
}

// usedPorts are the ports that the clients of one service have reached. Port 0 stands for more than the log lists.
type usedPorts map[portUse][]uint16

// portRules are the sources of each rule.
type portRules map[policy.Ports][]string

// rules returns rules for the used ports. A range leaves out the fixed ports of clients that do not have the range.
func (u usedPorts) rules() portRules {
	ranges, rules := u.ranges(), make(portRules)
	for ports, sources := range ranges {
		for _, part := range split(ports, u.portsOfOthers(ports, sources)) {
			rules[part] = sources
		}
	}
	wide := maps.Clone(rules)
	for use, list := range u {
		for _, port := range list {
			if one := (policy.Ports{Protocol: use.protocol, First: port, Last: port}); port != 0 && !wide.allow(use, port) {
				rules[one] = append(slices.Clip(rules[one]), use.source)
			}
		}
	}
	return rules
}

func (r portRules) allow(use portUse, port uint16) bool {
	for ports, sources := range r {
		if ports.Contains(use.protocol, port) && slices.Contains(sources, use.source) {
			return true
		}
	}
	return false
}

// ranges returns the ranges of changing ports. Those of several clients that overlap become one.
func (u usedPorts) ranges() portRules {
	own := make(portRules)
	for use, list := range u {
		for _, ports := range changingRanges(use.protocol, list) {
			own[ports] = append(own[ports], use.source)
		}
	}
	merged := make(portRules)
	var last policy.Ports
	for _, ports := range slices.SortedFunc(maps.Keys(own), comparePorts) {
		sources := own[ports]
		if ports.Protocol == last.Protocol && ports.First <= last.Last {
			sources = append(sources, merged[last]...)
			delete(merged, last)
			ports.First, ports.Last = last.First, max(ports.Last, last.Last)
		}
		merged[ports], last = sources, ports
	}
	return merged
}

func comparePorts(a, b policy.Ports) int {
	return cmp.Or(cmp.Compare(a.Protocol, b.Protocol), cmp.Compare(a.First, b.First), cmp.Compare(a.Last, b.Last))
}

// changingRanges returns the ranges from which one client's changing ports seem to come.
func changingRanges(protocol uint8, used []uint16) (ranges []policy.Ports) {
	ports := slices.DeleteFunc(slices.Compact(slices.Sorted(slices.Values(used))), func(port uint16) bool { return port < firstChanging })
	for len(ports) > 0 {
		n := 1
		for n < len(ports) && ports[n]-ports[n-1] <= max(1000, ports[n-1]/4) {
			n++
		}
		first, last := int(ports[0]), int(ports[n-1])
		enoughHigh := first >= firstHigh && n >= minHighChanging
		if n >= minChanging || enoughHigh {
			margin := 3 * ((last-first)/(n-1) - 1) // the samples do not reach the ends of their range
			first, last = max(first-margin, firstChanging), min(last+margin, math.MaxUint16)
			ranges = append(ranges, policy.Ports{Protocol: protocol, First: uint16(first), Last: uint16(last)})
		}
		ports = ports[n:]
	}
	if len(ranges) > 0 && slices.Contains(used, 0) {
		ranges[len(ranges)-1].Last = math.MaxUint16 // the log has only the first ports of a server that counts up
	}
	return ranges
}

// portsOfOthers returns the sorted ports in a range that other clients than some sources have used.
func (u usedPorts) portsOfOthers(within policy.Ports, sources []string) (others []uint16) {
	for use, list := range u {
		for _, port := range list {
			if within.Contains(use.protocol, port) && !slices.Contains(sources, use.source) {
				others = append(others, port)
			}
		}
	}
	slices.Sort(others)
	return others
}

// split returns the parts of a range between some of its ports, which are sorted.
func split(whole policy.Ports, holes []uint16) (parts []policy.Ports) {
	next := int(whole.First)
	for _, hole := range holes {
		if int(hole) > next {
			parts = append(parts, policy.Ports{Protocol: whole.Protocol, First: uint16(next), Last: hole - 1})
		}
		next = int(hole) + 1
	}
	if next <= int(whole.Last) {
		parts = append(parts, policy.Ports{Protocol: whole.Protocol, First: uint16(next), Last: whole.Last})
	}
	return parts
}
