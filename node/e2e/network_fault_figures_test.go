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
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/tier"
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

// percentLost returns how many of 20,000 datagrams to an agent get no echo. It sends them in small bursts.
func percentLost(to string) (float64, error) {
	const bursts, burst = 400, 50
	c, err := net.Dial("udp", withPort(to, agentPort))
	if err != nil {
		return 0, err
	}
	defer c.Close()
	echoes, buf := 0, make([]byte, 1)
	for i := range bursts {
		for range burst {
			if _, err := c.Write(buf); err != nil {
				return 0, err
			}
		}
		wait := 5 * time.Millisecond
		if i == bursts-1 {
			wait = time.Second
		}
		for ; ; echoes++ {
			_ = c.SetReadDeadline(time.Now().Add(wait))
			if _, err := c.Read(buf); err != nil {
				break
			}
		}
	}
	return 100 - 100*float64(echoes)/(bursts*burst), nil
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
	tier.Soak(t)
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
			b.measureLoss()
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

// with runs f under a fault between the clients and the servers.
func (b faultBench) with(req types.FaultRequest, f func()) {
	req.From, req.To = "api*", "*"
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
	b.report("one flow without a fault (Mbit/s)", b.stream(), 1000, math.Inf(1))
	b.with(types.FaultRequest{Delay: 10 * time.Millisecond}, func() { b.report("one flow with --delay 10ms (Mbit/s)", b.stream(), 1000, math.Inf(1)) })
	for _, mbit := range []float64{8, 100, 1000} {
		b.with(types.FaultRequest{Rate: uint64(mbit * 1e6)}, func() { b.report(fmt.Sprintf("--rate %vmbit (Mbit/s)", mbit), b.stream(), 0.9*mbit, 1.1*mbit) })
	}
}

func (b faultBench) measureLoss() {
	var lost float64
	b.with(types.FaultRequest{Loss: 0.02, OneWay: true, Seed: new(uint64(1))}, func() { b.api.mustAsk(&lost, "lost", "db") })
	b.report("--loss 2% (%)", lost, 1.8, 2.2)
}

// stream returns the rate of one TCP flow in Mbit/s, after its first second.
func (b faultBench) stream() float64 {
	b.Helper()
	var result struct {
		End struct {
			Sum struct {
				Rate float64 `json:"bits_per_second"`
			} `json:"sum_received"`
		}
	}
	out := b.m.must("run", "--network", "net", "--name", "api-iperf", "--", b.iperf, "--client", "iperf", "--json", "--time", "3", "--omit", "1")
	if err := json.Unmarshal([]byte(out), &result); err != nil {
		b.Fatal(err)
	}
	return result.End.Sum.Rate / 1e6
}
