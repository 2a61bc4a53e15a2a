package bench

import (
	"math"
	"math/rand/v2"

	"google.golang.org/protobuf/proto"

	"github.com/ovnd/ovnd/bench/report"
	"github.com/ovnd/ovnd/discovery/records"
)

// A model of NetworkDB's gossip on one network, after libnetwork's
// networkdb/cluster.go and memberlist's queue.go:
//
//   - Every gossipInterval each node fills one packet from its queue, messages
//     with the fewest transmissions first, and sends it to gossipFanout random
//     nodes.
//   - A message stays in the queue for retransmitMult × ⌈log10(nodes + 1)⌉
//     intervals.
//   - A node that receives a message for the first time queues it too.
//   - Every syncInterval each node exchanges its complete state with one random
//     node.
//
// No packet is lost, and the intervals of all nodes begin at the same time. Those
// of real nodes do not, which makes the spread smoother but not slower. Message
// sizes are those of real records in their envelopes.
const (
	gossipInterval = 0.2 // seconds
	gossipFanout   = 3
	retransmitMult = 4
	syncInterval   = 30.0 // seconds

	// Overhead in bytes: of a message in a compound, and of one UDP packet (IPv4
	// and UDP headers, memberlist's message type and encryption: version, nonce,
	// tag).
	compoundEach  = 4
	packetHeaders = 28 + 1 + 29 + 5
)

func gossipBenchmark() report.Benchmark {
	return report.Benchmark{
		Name: "gossip", Title: "Gossip: a new endpoint, and the regular exchange of all endpoints",
		Simulated: "everything: a model of NetworkDB's gossip with the sizes of real records; no packet is sent",
		Metrics: []report.Metric{
			{Name: "spread", Title: "s until all know", Unit: "s", Better: report.LowerIsBetter},
			{Name: "event", Title: "B/node for that", Unit: "B", Better: report.LowerIsBetter},
			{Name: "sync", Title: "sync kB/s/node", Unit: "kB/s", Better: report.LowerIsBetter},
		},
	}
}

// simulateGossip returns the metrics of a network with these numbers of endpoints
// and nodes.
func simulateGossip(endpoints, nodes int) map[string]float64 {
	event := endpointEvents()
	const runs = 5
	var spread, sent float64
	for run := range runs {
		seconds, packets := spreadEvent(nodes, rand.New(rand.NewPCG(uint64(nodes), uint64(run))))
		spread += seconds / runs
		sent += float64(packets) * (packetHeaders + event) / float64(nodes) / runs
	}
	// In each interval a node starts one exchange, and answers one on average.
	sync := 2 * event * float64(endpoints) / syncInterval
	return map[string]float64{"spread": spread, "event": sent, "sync": sync / 1e3}
}

// endpointEvents returns the size in bytes of the messages about one endpoint: one
// for its name and service, one for its VTEP.
func endpointEvents() float64 {
	naming := &records.EndpointRecord{
		Name: "service-123456.7." + scaleID(1, 25), ServiceName: "service-123456", ServiceId: scaleID(1, 25),
		VirtualIp: "10.128.200.200", EndpointIp: "10.100.200.200", TaskAliases: []string{scaleID(1, 12)},
	}
	place := &records.PeerRecord{
		EndpointIp: "10.100.200.200/8", EndpointMac: "02:42:0a:64:c8:c8", TunnelEndpointIp: "198.18.200.200",
	}
	return tableEvent("endpoint_table", naming) + tableEvent("overlay_peer_table", place)
}

// tableEvent returns the size in bytes of a NetworkDB TableEvent (networkdb.proto)
// with a record, its envelope and its share of a compound. Each field has a tag and
// a length of one byte; lengths from 128 on take one more.
func tableEvent(table string, record proto.Message) float64 {
	const (
		kind, time              = 2, 5 // varints with their tags
		node, network, key      = 2 + 12, 2 + 25, 2 + 64
		value, envelope, length = 3, 2 + 3, 1
	)
	return float64(kind+time+node+network+2+len(table)+key+value+proto.Size(record)+envelope+length) + compoundEach
}

// spreadEvent simulates a message that starts at one node. It returns the time
// until all nodes have it, and the number of packets until no node sends it any
// more.
func spreadEvent(nodes int, random *rand.Rand) (seconds float64, packets int) {
	limit := retransmitMult * int(math.Ceil(math.Log10(float64(nodes+1))))
	left := make([]int, nodes) // transmissions left, by node
	known := make([]bool, nodes)
	known[0], left[0] = true, limit
	knowing, telling := 1, 1
	for interval := 1; telling > 0; interval++ {
		var heard []int
		for node := range nodes {
			if left[node] == 0 {
				continue
			}
			left[node]--
			if left[node] == 0 {
				telling--
			}
			for range min(gossipFanout, nodes-1) {
				packets++
				to := random.IntN(nodes - 1)
				if to >= node {
					to++
				}
				if !known[to] {
					known[to] = true
					heard = append(heard, to)
				}
			}
		}
		for _, node := range heard {
			left[node] = limit
			knowing++
			telling++
		}
		if knowing == nodes && seconds == 0 {
			seconds = float64(interval) * gossipInterval
		}
	}
	return seconds, packets
}
