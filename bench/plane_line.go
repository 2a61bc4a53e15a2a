package bench

import (
	"errors"
	"slices"

	"github.com/ovnd/ovnd/internal/lab"
)

var errNoLink = errors.New("it has no link between two hosts: choose another subject, or leave out --line")

// cable connects two ends with a link that splits and joins segments, as network cards do.
func (p *plane) cable(a, b lab.End) {
	p.lab.Veth(p.setup.mtu, a, b)
	a.Host.LikeCard(a.Name)
	b.Host.LikeCard(b.Name)
}

// wire connects the client's end a to b with a cable that has the properties of the run's line.
// The line loses and reorders nothing before a measurement starts.
func (p *plane) wire(a, b lab.End) {
	if !p.setup.line.impaired() {
		p.cable(a, b)
		return
	}
	p.line = p.lab.ImpairedVeth(p.setup.mtu, a, b, p.setup.line.reliable())
}

// startLine gives the line its loss and reordering, in the pattern of a round.
func (p *plane) startLine(round int) {
	if p.line != nil {
		p.line.Set(p.setup.line.Impairment, p.setup.seed<<16+uint64(round))
	}
}

// restLine ends the line's loss and reordering.
func (p *plane) restLine() {
	if p.line != nil {
		p.line.Set(p.setup.line.reliable(), 0)
	}
}

// lineStats returns the counters of one direction of the line, or zeros without one.
func (p *plane) lineStats(download bool) lab.LinkStats {
	if p.line == nil {
		return lab.LinkStats{}
	}
	up, down := p.line.Stats()
	if download {
		return down
	}
	return up
}

// alignTCP makes the hosts' TCP comparable. All connections get the run's
// congestion control, also those of a subject's own programs, and none inherits the metrics of an
// earlier one. Call it after adding addresses or routes, and before programs connect.
func (p *plane) alignTCP() {
	for _, h := range slices.Concat([]*lab.Host{p.ends[0].host, p.ends[1].host, p.router}, p.ends[0].others, p.ends[1].others) {
		if h == nil {
			continue
		}
		h.Sysctl("net.ipv4.tcp_no_metrics_save", "1")
		if err := h.SetCongestion(p.setup.congestion); err != nil {
			p.congestionErr = err
		}
	}
}
