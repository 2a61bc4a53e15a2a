package e2e

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"text/tabwriter"
	"time"

	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestWays checks each promise of docs/reference/udp.md on each way, for TCP and UDP. With -v it prints the table.
func TestWays(t *testing.T) {
	tier.Full(t)
	needsOrdinaryUser(t, "its sidecars must not be allowed to add devices")
	t.Parallel()
	m := newWayMatrix(newWaySwarm(t))
	defer func() { t.Log("\n" + m.String()) }()

	m.during("update", m.update, columns{readyBeforeTraffic: checkReady, drainsWithoutLoss: checkDraining})
	m.during("single flows", nil, columns{
		serverSpeaksFirst: checkServerFirst, keepsSourceAddr: checkSourceAddr, keepsSourcePort: checkSourcePort,
		passesMarks: checkMarks, passesAllSizes: checkAllSizes,
	})
	m.only(func(l *wayLine) bool { return l.proto == "tcp" }).inTurn(passesAllSizes, checkChangingSizes)
	if hasLargeBuffers(t) {
		m.inTurn(passesBursts, checkBurst)
	} else {
		t.Logf("bursts are not checked: net.core.rmem_max is below %d", socketBuffer)
	}
	m.inTurn(countsDrops, checkDropsCounted)
	m.during("outage", m.cutLinks, columns{outlivesOutage: checkIdleFlows})
	m.during("upgrade", m.upgrade, columns{outlivesUpgrade: checkIdleFlows, cutsWithReset: checkCutByUpgrade})
	m.during("full tables", nil, columns{survivesFullTables: checkFullTables})
	m.cutOneByOne()
}

// cutOneByOne ends the processes that carry connections. Afterwards the swarm has no manager.
func (m *wayMatrix) cutOneByOne() {
	cut := columns{cutsWithReset: checkCut}
	m.only((*wayLine).endsInSidecar).disrupted(m.killPods, cut)
	// A node that restarts also probes its own tasks' connections, so these steps leave the other end's node alone.
	m.only(func(l *wayLine) bool { return l.bottleneck == "bare" }).disrupted(m.nodes["bare"].upgrade, cut)
	m.only(func(l *wayLine) bool { return l.viaFront && l.from != "laptop" }).during("front's upgrade", m.upgradeFront, cut)
	m.only(func(l *wayLine) bool { return l.viaFront }).disrupted(m.stopClientsNodes, cut)
}

// A wayMatrix runs the checks of the table, and collects their results.
type wayMatrix struct {
	*waySwarm
	lines []*wayLine
}

// A wayLine is a way with one protocol.
type wayLine struct {
	wayRoute
	swarm       *waySwarm
	name, proto string
	verdicts    promises
	addr        netip.AddrPort
	broken      bool // it does not answer, and is not checked any further
	results     [promiseCount]string
}

// A wayCell is one run of a check.
type wayCell struct {
	*wayLine
	// patience is the time limit of an answer. It is short where a limit says that none may come.
	patience time.Duration
	// disrupt reports that the check is prepared. The disruption begins once all checks have called it, and its end closes the channel.
	disrupt func() <-chan struct{}
}

// columns has the checks of some columns.
type columns map[int]func(wayCell) error

func newWayMatrix(s *waySwarm) *wayMatrix {
	m := &wayMatrix{waySwarm: s}
	for _, row := range wayTable {
		m.lines = append(m.lines,
			&wayLine{wayRoute: row.route, swarm: s, name: row.name, proto: "tcp", verdicts: row.tcp},
			&wayLine{wayRoute: row.route, swarm: s, name: row.name, proto: "udp", verdicts: row.udp})
	}
	m.awaitWays("start", 1)
	return m
}

// awaitWays waits until each way leads to its tasks, or to maxTasks of them. No limit excuses a way that stays broken.
func (m *wayMatrix) awaitWays(after string, maxTasks int) {
	var all sync.WaitGroup
	for _, l := range m.lines {
		if l.broken {
			continue
		}
		addr := m.resolve(l.to, l.proto)
		if addr != l.addr { // running checks read the address, but never one that changes
			l.addr = addr
		}
		all.Go(func() {
			if err := awaitTasks(wayCell{wayLine: l, patience: echoPause}.dial, min(cmp.Or(l.tasks, 2), maxTasks)); err != nil {
				m.t.Errorf("%s, %s, after the %s: %v", l.name, l.proto, after, err)
				l.broken = true
			}
		})
	}
	all.Wait()
}

// during runs columns on all ways at once, with one disruption for all. That may be nil.
func (m *wayMatrix) during(name string, disruption func(), checks columns) {
	defer m.logTime(name, time.Now())
	m.disrupted(func() {
		if disruption != nil {
			disruption()
			m.awaitWays(name, 2)
		}
	}, checks)
}

// only returns some lines of the matrix.
func (m *wayMatrix) only(wanted func(*wayLine) bool) *wayMatrix {
	return &wayMatrix{m.waySwarm, slices.DeleteFunc(slices.Clone(m.lines), func(l *wayLine) bool { return !wanted(l) })}
}

// disrupted is during for a disruption after which the ways need not work.
func (m *wayMatrix) disrupted(disruption func(), checks columns) {
	var prepared, finished sync.WaitGroup
	over := make(chan struct{})
	defer finished.Wait()
	defer close(over)
	for column, check := range checks {
		for _, l := range m.lines {
			prepared.Add(1)
			isPrepared := sync.OnceFunc(prepared.Done)
			finished.Go(func() {
				defer isPrepared()
				l.run(column, check, func() <-chan struct{} { isPrepared(); return over })
			})
		}
	}
	prepared.Wait()
	disruption()
}

// inTurn runs a column on one way after the other.
func (m *wayMatrix) inTurn(column int, check func(wayCell) error) {
	defer m.logTime(promiseNames[column], time.Now())
	for _, l := range m.lines {
		l.run(column, check, nil)
	}
}

func (m *wayMatrix) logTime(step string, began time.Time) {
	m.t.Logf("%s: %v", step, time.Since(began).Round(100*time.Millisecond))
}

// run checks a cell, and records the result.
func (l *wayLine) run(column int, check func(wayCell) error, disrupt func() <-chan struct{}) {
	v, result := l.verdicts[column], &l.results[column]
	if v == na {
		*result = "-"
		return
	}
	if l.broken {
		return
	}
	cell := wayCell{l, echoPatience, disrupt}
	if v == noCall {
		cell.patience = 2 * echoPause
	}
	switch err := check(cell); {
	case err == nil && v == yes:
		*result = cmp.Or(*result, "ok") // a column may run again after it has failed
	case err == nil:
		*result = "(limit)"
	case slices.ContainsFunc(v.excuses, func(excused error) bool { return errors.Is(err, excused) }):
		*result = "limit"
	default:
		*result = "FAIL"
		l.swarm.t.Errorf("%s, %s, %s: %v", l.name, l.proto, promiseNames[column], err)
	}
}

func (m *wayMatrix) String() string {
	var text strings.Builder
	w := tabwriter.NewWriter(&text, 0, 0, 2, ' ', 0)
	fmt.Fprintf(w, "\t\t%s\n", strings.Join(promiseNames[:], "\t"))
	for _, l := range m.lines {
		fmt.Fprintf(w, "%s\t%s", l.name, l.proto)
		for _, result := range l.results {
			fmt.Fprintf(w, "\t%s", cmp.Or(result, "?"))
		}
		fmt.Fprintln(w)
	}
	_ = w.Flush() // a Builder does not fail
	return text.String() + "(limit): the promise held although the manual states a limit; -: not applicable; ?: not checked"
}

// dial opens a flow.
func (c wayCell) dial() (net.Conn, error) { return c.dialWith(net.Dialer{}, c.addr) }

// dialWith opens a flow that sends nothing by itself. For TCP it reads the server's greeting.
func (c wayCell) dialWith(d net.Dialer, to netip.AddrPort) (conn net.Conn, err error) {
	d.Timeout, d.KeepAlive = c.patience, -1
	err = c.swarm.inside(c.from, func() error {
		conn, err = d.Dial(c.proto, to.String())
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errLost, err)
	}
	if c.proto == "udp" {
		// To a node an earlier source port means the earlier flow, which may stay with a task that drains.
		if _, used := c.swarm.udpFlows.LoadOrStore(fmt.Sprint(conn.LocalAddr(), to), nil); used && d.LocalAddr == nil {
			defer conn.Close()
			return c.dialWith(d, to)
		}
		return conn, nil
	}
	conn = framedConn{conn}
	if _, err := c.receive(conn); err != nil {
		return nil, errors.Join(fmt.Errorf("no greeting: %w", err), conn.Close())
	}
	return conn, nil
}

// withFlow calls fn with a new flow.
func (c wayCell) withFlow(fn func(net.Conn) error) error {
	conn, err := c.dial()
	if err != nil {
		return err
	}
	defer conn.Close()
	return fn(conn)
}

// sendCommand ignores the errors of earlier datagrams, because the checks notice what is lost.
func sendCommand(conn net.Conn, command string) {
	if _, err := conn.Write([]byte(commandPrefix + command)); errors.Is(err, syscall.ECONNREFUSED) {
		_, _ = conn.Write([]byte(commandPrefix + command))
	}
}

func (c wayCell) receive(conn net.Conn) (string, error) {
	_ = conn.SetReadDeadline(time.Now().Add(c.patience))
	buf := make([]byte, 1024)
	n, err := conn.Read(buf)
	if err != nil {
		return "", fmt.Errorf("%w: %w", errLost, err)
	}
	return string(buf[:n]), nil
}

// ask sends a command once, and returns the answer.
func (c wayCell) ask(conn net.Conn, command string) (string, error) {
	sendCommand(conn, command)
	return c.receive(conn)
}

// A flowView is a flow as its server sees it.
type flowView struct {
	task, addr  string
	port, marks int
}

func (c wayCell) describe(conn net.Conn) (v flowView, err error) {
	answer, err := c.ask(conn, "describe")
	if err == nil {
		_, err = fmt.Sscan(answer, &v.task, &v.addr, &v.port, &v.marks)
	}
	return v, err
}

// expectView checks that a flow still has its task and its source port.
func (c wayCell) expectView(conn net.Conn, before flowView) error {
	now, err := c.describe(conn)
	switch {
	case err != nil:
		return err
	case now.task != before.task:
		return errOtherTask
	case now.port != before.port:
		return fmt.Errorf("%w: it was %d, and is %d", errOtherPort, before.port, now.port)
	}
	return nil
}
