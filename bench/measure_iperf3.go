package bench

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"os/exec"
	"slices"
	"strconv"
	"time"

	"github.com/ovnd/ovnd/bench/report"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/tcp/listeners"
)

// Names of the metrics of a cross-check.
const (
	byIPerf3 = "iperf3"
	byOurs   = "own"
	share    = "own_to_iperf3"
)

// iperf3 returns a test that measures one TCP flow with our own generator and then
// with iperf3.
func iperf3() test {
	return test{
		name: testCrossName, title: "TCP, one flow, by iperf3 and by ovnd's own generator",
		metrics: []report.Metric{
			{Name: byIPerf3, Title: "iperf3", Unit: "Gbit/s", Better: report.HigherIsBetter},
			{Name: byOurs, Title: "own", Unit: "Gbit/s", Better: report.HigherIsBetter},
			{Name: share, Title: "own ÷ iperf3", Unit: "ratio", Better: report.Informative},
		},
		measure: func(ctx context.Context, m *measurement) (report.Round, error) { return m.iperf3(ctx) },
		skip: func(p *plane) string {
			if p.setup.verify {
				return "iperf3's bytes cannot be verified"
			}
			return ""
		},
	}
}

func (m *measurement) iperf3(ctx context.Context) (round report.Round, err error) {
	own, err := m.bulk(ctx, 1, 0)
	if err != nil {
		return round, err
	}
	theirs, err := m.runIPerf3(ctx)
	if err != nil {
		return round, fmt.Errorf("iperf3: %w", err)
	}
	round.Values = map[string]float64{byIPerf3: theirs, byOurs: own.Values[throughput], share: own.Values[throughput] / theirs}
	return round, nil
}

// runIPerf3 returns the throughput in Gbit/s that iperf3's receiver measured in
// about the window.
func (m *measurement) runIPerf3(ctx context.Context) (float64, error) {
	p := m.plane
	listen := p.ends[1].bind.Addr()
	server := exec.Command("iperf3", "--server", "--one-off", "--bind", listen.String(), "--port", strconv.Itoa(iperf3Port))
	var output tail
	server.Stdout, server.Stderr = &output, &output
	s, err := p.ends[1].host.Launch(server)
	if err != nil {
		return 0, err
	}
	defer s.Kill()
	if err := m.listening(ctx, s); err != nil {
		return 0, fmt.Errorf("server: %w%s", err, &output)
	}
	seconds := int(max(math.Round(m.window.Seconds()), 1))
	client := exec.Command("iperf3", "--client", p.ends[1].addr.Addr().String(), "--port", strconv.Itoa(iperf3Port),
		"--omit", "1", "--time", strconv.Itoa(seconds), "--congestion", p.setup.congestion, "--json")
	var out bytes.Buffer
	client.Stdout = &out
	c, err := p.ends[0].host.Launch(client)
	if err != nil {
		return 0, err
	}
	defer c.Kill()
	ctx, cancel := context.WithTimeoutCause(ctx, time.Duration(seconds+1)*time.Second+childTimeout, errors.New("did not exit in time"))
	defer cancel()
	select {
	case <-c.Done():
	case <-p.lost.Done():
		return 0, p.cause(ctx)
	case <-ctx.Done():
		return 0, context.Cause(ctx)
	}
	var result struct {
		Error string
		End   struct {
			SumReceived struct {
				BitsPerSecond float64 `json:"bits_per_second"`
			} `json:"sum_received"`
		}
	}
	if err := json.Unmarshal(out.Bytes(), &result); err != nil {
		return 0, err
	}
	if result.Error != "" || result.End.SumReceived.BitsPerSecond == 0 {
		return 0, errors.New("no result: " + result.Error)
	}
	return result.End.SumReceived.BitsPerSecond / 1e9, nil
}

// listening waits until a process listens. It does not connect to find out, because
// this iperf3 server accepts one client only.
func (m *measurement) listening(ctx context.Context, p *lab.Process) error {
	ctx, cancel := context.WithTimeoutCause(ctx, childTimeout, errors.New("did not listen in time"))
	defer cancel()
	for !listens(p, iperf3Port) {
		if err := m.wait(ctx, 5*time.Millisecond); err != nil {
			return err
		}
	}
	return nil
}

// listens reports whether a process's network namespace has a listening TCP socket at a port.
func listens(p *lab.Process, port uint16) bool {
	sockets, _ := listeners.InNamespace(p.Pid()) // the process may have ended
	return slices.ContainsFunc(sockets, func(s listeners.Socket) bool { return s.Protocol == "tcp" && s.Addr.Port() == port })
}
