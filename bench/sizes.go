package bench

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/ovnd/ovnd/bench/traffic"
)

// imixName is the mix of PathConfig.Mixes that has the frames of imix.
const imixName = "imix"

// datagrams are the load of a UDP test.
type datagrams struct {
	name  string // a number, or one of PathConfig.Mixes
	sizes []int  // of the payloads, which are sent in turn
	flows int
}

func oneSize(size int) datagrams { return datagrams{name: strconv.Itoa(size), sizes: []int{size}} }

// parseMix returns the payloads of "imix" or "LEAST-MOST". The largest frame of IMIX shrinks to largest.
func parseMix(name string, largest int) (sizes []int, err error) {
	if name == imixName {
		const headers = 46 // Ethernet with its check sequence, IPv4 and UDP
		for _, frame := range imix {
			sizes = append(sizes, min(frame-headers, largest))
		}
		return sizes, nil
	}
	from, to, _ := strings.Cut(name, "-")
	least, _ := strconv.Atoi(from) // 0 is refused
	most, _ := strconv.Atoi(to)
	if least < traffic.MinDatagram || most <= least || most > largest {
		return nil, fmt.Errorf("--sizes %s: want a number, imix, or a range such as 48-80 within %d to %d", name, traffic.MinDatagram, largest)
	}
	const step = 9973 // a prime above all sizes: each size comes once, and neighbours differ
	for i := range most - least + 1 {
		sizes = append(sizes, least+i*step%(most-least+1))
	}
	return sizes, nil
}

// loads returns the loads that fit an underlay's MTU without fragmentation, and the names of the others.
func (c *PathConfig) loads(mtu int) (fit []datagrams, tooLarge []string) {
	all := make([]datagrams, 0, len(c.Sizes)+len(c.Mixes))
	for _, size := range c.Sizes {
		all = append(all, oneSize(size))
	}
	for _, name := range c.Mixes {
		sizes, _ := parseMix(name, largestPayload(mtu)) // nil if it does not fit
		all = append(all, datagrams{name: name, sizes: sizes})
	}
	for _, d := range all {
		if d.flows = c.UDPFlows; d.sizes == nil || slices.Max(d.sizes) > largestPayload(mtu) {
			tooLarge = append(tooLarge, d.name)
		} else {
			fit = append(fit, d)
		}
	}
	return fit, tooLarge
}

// largestPayload returns the largest UDP payload that all subjects carry over an underlay.
func largestPayload(mtu int) int {
	const maxOverhead = 160 // of any overlay, with its UDP and IP headers
	return min(mtu-maxOverhead, 8900)
}

func (d datagrams) spec() traffic.Spec {
	return traffic.Spec{UDPSize: slices.Max(d.sizes), UDPMix: new(traffic.Mix(d.sizes)), UDPFlows: d.flows}
}

// params returns the parameters of a benchmark, beyond those of one flow.
func (d datagrams) params() map[string]string {
	params := make(map[string]string)
	if d.flows > 1 {
		params["flows"] = number(d.flows)
	}
	return params
}

func (d datagrams) String() string {
	if d.name == imixName {
		return "IMIX"
	}
	return d.name + " bytes of payload"
}
