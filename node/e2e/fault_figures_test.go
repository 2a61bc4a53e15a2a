package e2e

import (
	"encoding/json"
	"fmt"
	"math"
	"net"
	"slices"
	"testing"
	"time"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/lab"
)

// medianRoundTrip returns that of 51 datagrams to an agent.
func medianRoundTrip(to string) (time.Duration, error) {
	c, err := net.Dial("udp", withPort(to, agentPort))
	if err != nil {
		return 0, err
	}
	defer c.Close()
	_ = c.SetDeadline(time.Now().Add(exchangePatience))
	times, buf := make([]time.Duration, 51), make([]byte, 1)
	for i := range times {
		began := time.Now()
		if _, err := c.Write(buf); err != nil {
			return 0, err
		}
		if _, err := c.Read(buf); err != nil {
			return 0, err
		}
		times[i] = time.Since(began)
	}
	slices.Sort(times)
	return times[len(times)/2], nil
}

// A faultBench measures the line from the manager to an agent, db, and to the service iperf, both on one node.
type faultBench struct {
	*testing.T
	m     *node
	api   *sandbox
	iperf string
}

// TestFaultFigures measures faults within a node and between two, and needs a quiet machine.
func TestFaultFigures(t *testing.T) {
	if !soaking() {
		t.Skip("of make soak")
	}
	hosts, addrs := threeMachines(t, privateLAN, 24)
	nodes := threeNodes(t, hosts, addrs)
	m, iperf := nodes[0], lab.Program(t, "iperf3")
	m.must("network", "create", "--attachable", "net")
	api := m.startAgent("--network", "net", "--name", "api")
	run := subtests(t, nodes[:]...)
	for i, name := range []string{"one node", "two nodes"} {
		run(name, func(t *testing.T) {
			db := nodes[i].startAgent("--network", "net", "--name", "db")
			m.serve("iperf", "--network", "net", "--constraint", "node.hostname=="+nodes[i].name, "host", iperf, "--server")
			api.open("db")
			b := faultBench{t, m, api, iperf}
			b.measureStart()
			b.measureDelay()
			b.measureStreams()
			m.must("service", "rm", "iperf")
			db.stdin.Close()
			<-db.process.Done()
		})
	}
}

// report logs a figure, and fails if it is out of bounds.
func (b faultBench) report(what string, got, low, high float64) {
	b.Helper()
	b.Logf("%-44s %9.2f", what, got)
	if got < low || got > high {
		b.Errorf("%s: want %v to %v", what, low, high)
	}
}

func milliseconds(d time.Duration) float64 { return d.Seconds() * 1000 }

// with runs f under a fault between all endpoints.
func (b faultBench) with(req types.FaultRequest, f func()) {
	req.From, req.To = "*", "*"
	fault := b.m.openFault(b.Context(), req)
	f()
	if err := fault.Close(); err != nil {
		b.Fatal(err)
	}
}

func (b faultBench) measureStart() {
	var byAPI, byCommand, startOnly []time.Duration
	for range 11 {
		began := time.Now()
		b.with(types.FaultRequest{Cut: true}, func() { byAPI = append(byAPI, time.Since(began)) })
		began = time.Now()
		b.m.must("fault", "api", "db", "--cut", "--for", "1ns")
		byCommand = append(byCommand, time.Since(began))
		began = time.Now()
		b.m.must("--version")
		startOnly = append(startOnly, time.Since(began))
	}
	start := milliseconds(median(startOnly))
	b.report("the start of any command (ms)", start, 0, math.Inf(1))
	b.report("in force on 3 nodes, by the API (ms)", milliseconds(median(byAPI)), 0, 100)
	b.report("the command, in force and ended again (ms)", milliseconds(median(byCommand)), 0, start+100)
}

func (b faultBench) measureDelay() {
	var without, with time.Duration
	b.api.mustAsk(&without, "rtt", "db")
	for _, delay := range []time.Duration{time.Millisecond, 10 * time.Millisecond, 50 * time.Millisecond} {
		b.with(types.FaultRequest{Delay: delay}, func() { b.api.mustAsk(&with, "rtt", "db") })
		b.report("--delay "+delay.String()+", each way (ms)", milliseconds(with-without)/2, milliseconds(delay)-2, milliseconds(delay)+2)
	}
}

func (b faultBench) measureStreams() {
	b.report("one flow without a fault (Mbit/s)", b.stream().Rate/1e6, 1000, math.Inf(1))
	b.with(types.FaultRequest{Delay: 10 * time.Millisecond}, func() { b.report("one flow with --delay 10ms (Mbit/s)", b.stream().Rate/1e6, 1000, math.Inf(1)) })
	for _, mbit := range []float64{8, 100, 1000} {
		b.with(types.FaultRequest{Rate: uint64(mbit * 1e6)}, func() { b.report(fmt.Sprintf("--rate %vmbit (Mbit/s)", mbit), b.stream().Rate/1e6, 0.9*mbit, 1.1*mbit) })
	}
	b.with(types.FaultRequest{Loss: 0.1, OneWay: true, Seed: new(uint64(1))}, func() {
		b.report("--loss 10% (%)", b.stream("--udp", "--bitrate", "2M", "--length", "100", "--window", "200K").Lost, 9, 11)
	})
}

// received is what the server of iperf3 has received.
type received struct {
	Rate float64 `json:"bits_per_second"`
	Lost float64 `json:"lost_percent"`
}

func (b faultBench) stream(args ...string) received {
	b.Helper()
	var result struct {
		End struct {
			Sum received `json:"sum_received"`
		}
	}
	b.m.eventually("iperf3", func() error { // it does not repeat its first datagram
		out, err := b.m.try(append([]string{"run", "--network", "net", "--", b.iperf, "--client", "iperf", "--json", "--time", "3", "--omit", "1"}, args...)...)
		if err != nil {
			return err
		}
		return json.Unmarshal([]byte(out), &result)
	})
	return result.End.Sum
}
