// Package metrics serves the counters of a node in Prometheus's format.
package metrics

import (
	"net/http"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/ovnd/ovnd/api/types"
)

// maxObjects limits the networks, services, tasks, peers and guests, each, that have metrics.
const maxObjects = 1000

// Build identifies the running build, for ovnd_build_info.
type Build struct{ Version, Commit string }

// NewHandler returns a handler that reads the counters once for each request. It also
// serves the metrics of the process and of Go's runtime.
func NewHandler(read func() types.Counters, build Build) http.Handler {
	r := prometheus.NewRegistry()
	info := prometheus.NewGauge(prometheus.GaugeOpts{
		Name: "ovnd_build_info", Help: "The running build; always 1.",
		ConstLabels: prometheus.Labels{"version": build.Version, "commit": build.Commit},
	})
	info.Set(1)
	r.MustRegister(
		info, &collector{read: read},
		collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}),
	)
	// When a command of `ovnd run` ends and a new one gets its name, both exist for a
	// moment. The other metrics must not fail because of that.
	return promhttp.HandlerFor(r, promhttp.HandlerOpts{ErrorHandling: promhttp.ContinueOnError})
}

// A collector turns counters into metrics.
type collector struct{ read func() types.Counters }

// Describe implements [prometheus.Collector].
func (c *collector) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range all {
		ch <- d.desc
	}
}

// Collect implements [prometheus.Collector].
func (c *collector) Collect(ch chan<- prometheus.Metric) {
	now := c.read()
	overflow.add(ch, float64(now.ReceiveOverflow))
	for reason, n := range now.Drops {
		drops.add(ch, float64(n), reason)
	}
	collectHealth(ch, &now)
	collectGuests(ch, now.Guests)
	collectLink(ch, now.Link)
	for _, n := range first(now.Networks) {
		networkTraffic.add(ch, n.Traffic, n.Name)
		wireTraffic.add(ch, n.Wire, n.Name)
		networkConnections.add(ch, float64(n.Connections), n.Name)
		for reason, count := range n.Drops {
			networkDrops.add(ch, float64(count), n.Name, reason)
		}
	}
	for _, s := range first(now.Services) {
		serviceConnections.add(ch, float64(s.Connections), s.Name, s.Network)
		serviceOpened.add(ch, float64(s.Opened), s.Name, s.Network)
		serviceFailed.add(ch, float64(s.Failed), s.Name, s.Network)
		if s.RoundTrip > 0 {
			serviceRoundTrip.add(ch, s.RoundTrip, s.Name, s.Network)
		}
	}
	for _, t := range first(now.Tasks) {
		taskConnections.add(ch, float64(t.Connections), t.Name, t.Service)
		for _, n := range t.Networks {
			taskTraffic.add(ch, n.Traffic, t.Name, t.Service, n.Name)
		}
	}
	for _, p := range first(now.Peers) {
		peerTraffic.add(ch, p.Traffic, p.IP.String(), p.Hostname)
		if p.Path != "" {
			peerDirect.add(ch, oneIf(p.Path == "direct"), p.IP.String(), p.Hostname)
		}
		if p.RoundTrip > 0 {
			peerRoundTrip.add(ch, p.RoundTrip, p.IP.String(), p.Hostname)
		}
	}
}

// collectHealth sends the verdicts, the warnings, the refusals and the relay's counters.
func collectHealth(ch chan<- prometheus.Metric, now *types.Counters) {
	ok := 1.0
	kinds := make(map[[2]string]float64)
	for _, w := range now.Warnings {
		kinds[[2]string{w.Code, w.Level}]++
		if w.Level == types.LevelError {
			ok = 0
		}
	}
	if h := now.Health; h != nil {
		ready.add(ch, oneIf(h.NotReady == ""))
		live.add(ch, oneIf(h.NotLive == ""))
	}
	for _, app := range now.Sidecars {
		sidecarInstance.add(ch, oneIf(app.Task != ""), app.Service)
		sidecarReady.add(ch, oneIf(app.Ready), app.Service)
		ok = min(ok, oneIf(app.Ready))
	}
	for target, isOpen := range now.Forwards {
		forwardOpen.add(ch, oneIf(isOpen), target)
		ok = min(ok, oneIf(isOpen))
	}
	healthy.add(ch, ok)
	for labels, n := range kinds {
		warnings.add(ch, n, labels[:]...)
	}
	if now.Limits != nil {
		throttled.add(ch, float64(now.Limits.Throttled))
		for use, n := range now.Limits.Refused {
			refused.add(ch, float64(n), use)
		}
	}
	if now.Relay == nil {
		return
	}
	relayForwarded.add(ch, float64(now.Relay.Forwarded))
	for reason, n := range now.Relay.Drops {
		relayDrops.add(ch, float64(n), reason)
	}
}

// collectGuests sends a manager's counters of guests. all may be nil.
func collectGuests(ch chan<- prometheus.Metric, all *types.GuestCounters) {
	if all == nil {
		return
	}
	guestsConnected.add(ch, float64(len(all.Connected)))
	guestsAccepted.add(ch, float64(all.Joins))
	guestsTraffic.add(ch, all.Total.Traffic)
	for reason, n := range all.Refused {
		guestsRefused.add(ch, float64(n), reason)
	}
	for reason, n := range all.Total.Drops {
		guestsDrops.add(ch, float64(n), reason)
	}
	for _, g := range first(all.Connected) {
		if g.Link != nil {
			guestTraffic.add(ch, g.Link.Traffic, g.Name, g.ID, g.Invitation)
			guestUDP.add(ch, oneIf(g.Link.Path == "udp"), g.Name, g.ID, g.Invitation)
		}
	}
}

// collectLink sends a guest's counters of its link. link may be nil.
func collectLink(ch chan<- prometheus.Metric, link *types.GuestLink) {
	if link == nil {
		return
	}
	linkUp.add(ch, oneIf(link.Path != ""))
	linkUDP.add(ch, oneIf(link.Path == "udp"))
	linkTraffic.add(ch, link.Traffic)
	if link.RoundTrip > 0 {
		linkRoundTrip.add(ch, link.RoundTrip)
	}
	for reason, n := range link.Drops {
		linkDrops.add(ch, float64(n), reason)
	}
}

func oneIf(b bool) float64 {
	if b {
		return 1
	}
	return 0
}

func first[T any](list []T) []T { return list[:min(len(list), maxObjects)] }
