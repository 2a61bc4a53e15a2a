package bench

import (
	"context"
	"errors"
	"fmt"

	"github.com/ovnd/ovnd/bench/report"
	"github.com/ovnd/ovnd/bench/traffic"
)

// fanOutSize is the UDP payload of the test of fan-out, in bytes.
const fanOutSize = 1200

// fanOut returns a loss search with multicast datagrams. Its rates are those of the source, and a
// copy that one member misses is a loss.
func fanOut() test {
	return test{
		name: testFanOut, metrics: searchMetrics, atSourceLimit: searchAtLimit,
		title:   fmt.Sprintf("Multicast of %d bytes to %d members, highest rate without loss (NDR) and with at most %g %% (PDR)", fanOutSize, groupMembers, pdrLoss),
		measure: func(ctx context.Context, m *measurement) (report.Round, error) { return m.fanOut(ctx) },
		skip: func(p *plane) string {
			if len(p.members) == 0 {
				return "only " + ovndMulticast + " and " + kernelBridge + " have a multicast group"
			}
			return ""
		},
	}
}

func (m *measurement) fanOut(ctx context.Context) (round report.Round, err error) {
	for _, h := range m.plane.members {
		member, err := startChild(h, childSpec{Sink: &traffic.SinkSpec{Listen: group, Verify: m.plane.setup.verify}})
		if err != nil {
			return round, err
		}
		defer member.end()
		m.members = append(m.members, member)
	}
	if err := m.waitJoined(ctx); err != nil {
		return round, err
	}
	return m.search(ctx, group, oneSize(fanOutSize), 0)
}

// waitJoined waits until each member has received a datagram: the kernel delays its IGMP reports.
func (m *measurement) waitJoined(ctx context.Context) error {
	source, err := startChild(m.plane.ends[0].host, childSpec{Source: &traffic.Spec{
		To: group, UDPRate: lowRate, UDPSize: fanOutSize, Verify: m.plane.setup.verify,
	}})
	if err != nil {
		return err
	}
	defer source.end()
	for i, member := range m.members {
		if err := m.awaitMore(ctx, packetsOf(member), 0); err != nil {
			return err
		}
		if c, err := member.counters(); err != nil || c.Packets == 0 {
			return errors.Join(fmt.Errorf("member %d of the group receives nothing", i+1), err)
		}
	}
	if _, err := source.stop(); err != nil {
		return err
	}
	_, err = m.waitDrained(ctx)
	return err
}
