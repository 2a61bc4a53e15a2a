package metrics

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/ovnd/ovnd/api/types"
)

// A metric is a name and its labels.
type metric struct {
	desc *prometheus.Desc
	kind prometheus.ValueType
}

// all are the metrics that the collector sends.
var all []*metric

func define(kind prometheus.ValueType, name, help string, labels ...string) *metric {
	m := &metric{prometheus.NewDesc("ovnd_"+name, help, labels, nil), kind}
	all = append(all, m)
	return m
}

func (m *metric) add(ch chan<- prometheus.Metric, value float64, labels ...string) {
	ch <- prometheus.MustNewConstMetric(m.desc, m.kind, value, labels...)
}

// A trafficMetric contains the metrics for the four counters of [types.Traffic].
type trafficMetric struct{ rxBytes, txBytes, rxPackets, txPackets *metric }

// defineTraffic defines four counters. received and sent complete "Bytes of IP packets …".
func defineTraffic(prefix, received, sent string, labels ...string) trafficMetric {
	counter := func(name, help string) *metric {
		return define(prometheus.CounterValue, prefix+name, help, labels...)
	}
	return trafficMetric{
		rxBytes:   counter("_receive_bytes_total", "Bytes of IP packets "+received+"."),
		txBytes:   counter("_transmit_bytes_total", "Bytes of IP packets "+sent+"."),
		rxPackets: counter("_receive_packets_total", "IP packets "+received+"."),
		txPackets: counter("_transmit_packets_total", "IP packets "+sent+"."),
	}
}

func (m trafficMetric) add(ch chan<- prometheus.Metric, t types.Traffic, labels ...string) {
	m.rxBytes.add(ch, float64(t.RxBytes), labels...)
	m.txBytes.add(ch, float64(t.TxBytes), labels...)
	m.rxPackets.add(ch, float64(t.RxPackets), labels...)
	m.txPackets.add(ch, float64(t.TxPackets), labels...)
}

const (
	counter = prometheus.CounterValue
	gauge   = prometheus.GaugeValue
)

var (
	drops    = define(counter, "dropped_packets_total", "Packets dropped by the node, on all networks together.", "reason")
	overflow = define(counter, "receive_buffer_dropped_datagrams_total", "Datagrams from other nodes for which the receive buffer had no room.")

	warnings        = define(gauge, "health_warnings", "Warnings that \"ovnd status\" shows now, by kind. Kinds without a warning are absent.", "code", "level")
	healthy         = define(gauge, "healthy", "1 if the node is healthy. 0 if it has a warning of level error, an application that takes no traffic, or a closed forward.")
	ready           = define(gauge, "ready", "Whether /readyz and \"ovnd health\" pass.")
	live            = define(gauge, "live", "Whether /livez and \"ovnd health --live\" pass.")
	sidecarInstance = define(gauge, "sidecar_instance", "Whether the sidecar's application is an instance of its service.", "service")
	sidecarReady    = define(gauge, "sidecar_ready", "Whether the sidecar's application passes its check, and takes traffic.", "service")
	forwardOpen     = define(gauge, "forward_open", "Whether the local port of a sidecar's forward is open.", "target")
	refused         = define(counter, "refused_connections_total", "Connections, flows and starts of tasks that the node refused for lack of descriptors or memory.", "use")
	throttled       = define(counter, "throttled_bytes_total", "Bytes that passed a TCP buffer which the node kept small to save memory.")
	relayForwarded  = define(counter, "relay_forwarded_packets_total", "Packets of other nodes that this node forwarded over TLS.")
	relayDrops      = define(counter, "relay_dropped_packets_total", "Packets that this node dropped on their way to or from a TLS connection.", "reason")

	networkTraffic     = defineTraffic("network", "delivered to endpoints of this node", "sent by endpoints of this node", "network")
	wireTraffic        = defineTraffic("network_underlay", "from other nodes", "to other nodes", "network")
	networkConnections = define(gauge, "network_connections", "Open connections from this node to services, or to the outside.", "network")
	networkDrops       = define(counter, "network_dropped_packets_total", "Packets of a network that this node dropped.", "network", "reason")

	serviceConnections = define(gauge, "service_connections", "Open connections that this node balances.", "service", "network")
	serviceOpened      = define(counter, "service_connections_total", "Connections that a task has accepted.", "service", "network")
	serviceFailed      = define(counter, "service_failed_connections_total", "Attempts that a task refused or did not answer.", "service", "network")
	serviceRoundTrip   = define(gauge, "service_round_trip_seconds", "Time from a connection's SYN to the answer of the nearest task.", "service", "network")

	taskTraffic     = defineTraffic("task", "to a task", "from a task", "task", "service", "network")
	taskConnections = define(gauge, "task_connections", "Established TCP connections of a task.", "task", "service")

	peerTraffic   = defineTraffic("peer", "from another node", "to another node", "peer", "hostname")
	peerDirect    = define(gauge, "peer_direct", "Whether packets reach another node through NAT directly (1) or via a relay (0).", "peer", "hostname")
	peerRoundTrip = define(gauge, "peer_round_trip_seconds", "Duration of the last TCP handshake of gossip with another node.", "peer", "hostname")

	guestsConnected = define(gauge, "guests_connected", "Guests that are connected to this manager.")
	guestsAccepted  = define(counter, "guests_accepted_connections_total", "Connections of guests that this manager has accepted.")
	guestsRefused   = define(counter, "guests_refused_connections_total", "Connections of guests that this manager has refused.", "reason")
	guestsDrops     = define(counter, "guests_dropped_packets_total", "Packets that this manager dropped on the links of guests.", "reason")
	guestsTraffic   = defineTraffic("guests", "to all guests, including those that have gone", "from all guests, including those that have gone")
	guestTraffic    = defineTraffic("guest", "to a connected guest", "from a connected guest", "guest", "id", "invitation")
	guestUDP        = define(gauge, "guest_udp", "Whether a guest's packets travel by UDP (1) or in its TLS connection (0).", "guest", "id", "invitation")

	linkUp        = define(gauge, "link_up", "Whether this guest is connected to a manager.")
	linkUDP       = define(gauge, "link_udp", "Whether this guest's packets travel by UDP (1) or in its TLS connection (0).")
	linkRoundTrip = define(gauge, "link_round_trip_seconds", "Round trip from this guest to its manager.")
	linkDrops     = define(counter, "link_dropped_packets_total", "Packets that this guest dropped on its link.", "reason")
	linkTraffic   = defineTraffic("link", "from this guest's manager", "to this guest's manager")
)
