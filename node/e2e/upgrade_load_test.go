package e2e

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/lab"
)

// A loadedSwarm is the swarm of TestUpgrade. The service web has a task on each member.
type loadedSwarm struct {
	t     *testing.T
	nodes []*node // two managers, a worker and a guest
	m     *node
	guest *node
	loads []*requestLoad

	pool      *sandbox // has two idle connections to the VIP of web
	poolBytes int      // that they have carried
}

// A requestLoad is an agent that sends steady requests to the service web on one way.
type requestLoad struct {
	way, url string
	agent    *sandbox
	// entry is the node whose own process holds the connections, if there is one.
	entry        *node
	sent, resets int
}

const poolScript = `until exec 3<>/dev/tcp/web/7 4<>/dev/tcp/web/7; do sleep 0.2; done; echo open
	while read word; do for fd in 3 4; do echo $word >&$fd; until [ "$got" = $word ]; do read got <&$fd || exit; done; got=; done; echo "heard $word"; done`

func newLoadedSwarm(t *testing.T, program string) *loadedSwarm {
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	m := newNode(t, hosts[0], "n1", addrs[0]).upInBackground(program).tolerateAbsence()
	second := newNode(t, hosts[1], "n2", addrs[1]).upInBackground(program, m.managerArgs()...)
	w := newNode(t, hosts[2], "n3", addrs[2]).upInBackground(program, m.joinArgs()...)
	m.must("network", "create", "--attachable", "--opt", "encrypted", "net")
	m.serve("web", "--mode", "global", "--network", "net", "-p", "8080:80", "ovnd/whoami")
	m.serve("talk", "--constraint", "node.hostname==n3", "--env", "WORD=hello", "host", "sh", "-c", "echo $WORD; exec sleep 10000")
	m.serve("echo", "--constraint", "node.hostname==n3", "--network", "net", "--env", agentEnv+"=1", "host", testProgram(t), "serve")
	m.serve("stream", "--constraint", "node.hostname==n2", "--network", "net", "--env", agentEnv+"=1", "host", testProgram(t), "long-stream", "echo")

	guest := newNode(t, hosts[2], "laptop", "")
	guest.exe = program
	guest.byOwner(program, "up", "--hostname", guest.name, "--join", m.must("invite", "create", "-q", "team", "--network", "net", "--uses", "1"))
	t.Cleanup(guest.killByPID)

	s := &loadedSwarm{t: t, nodes: []*node{m, second, w, guest}, m: m, guest: guest, loads: []*requestLoad{
		{way: "VIP", url: "http://web/", agent: w.startAgent("--network", "net")},
		{way: "published port", url: "http://" + hostPort(second.addr, 8080) + "/", agent: startHostAgent(m), entry: second},
		{way: "guest", url: "http://web/", agent: guest.startAgent("--network", "net")},
	}}
	s.waitAllAnswer()
	m.waitMentions("open", "service", "logs", "--raw", "stream")
	s.pool = m.sandbox([]string{"--network", "net", "--name", "pool"}, lab.Program(t, "bash"), "-c", poolScript)
	s.usePool("first")
	s.poolBytes, _ = strconv.Atoi(m.must("flows", "--from", "pool", "--to", "web", "--format", "{{.Bytes}}")) // finish compares it
	return s
}

// waitAllAnswer waits until each way leads to each task of web.
func (s *loadedSwarm) waitAllAnswer() {
	for _, l := range s.loads {
		l.agent.waitFetch(l.url, 3)
	}
}

func (s *loadedSwarm) usePool(word string) {
	s.t.Helper()
	fmt.Fprintln(s.pool.stdin, word)
	s.pool.waitOutput("heard " + word)
	s.poolBytes += 4 * len(word+"\n")
}

// tasks describes all tasks of services, as the managers and their nodes see them.
func (s *loadedSwarm) tasks() string {
	text := sortLines(s.m.must("service", "ps", "web", "talk", "echo", "stream", "--format", "{{.ID}} {{.DesiredState}}"))
	for _, n := range s.nodes {
		if n != s.guest {
			text += "\n" + taskPIDs(n)
		}
	}
	return text
}

// rollOut replaces nodes by a program, one after the other.
func (s *loadedSwarm) rollOut(direction, program string, nodes []*node) {
	before := s.tasks()
	for _, n := range nodes {
		step := direction + " of " + n.name
		s.underLoad(step, n, func() {
			n.replaceBy(program)
			s.m.waitPrints("Ready\nReady\nReady", "node", "ls", "--format", "{{.Status}}")
			s.usePool(strings.ReplaceAll(step, " ", "-"))
		})
	}
	s.underLoad("after the "+direction, nil, s.waitAllAnswer)
	if after := s.tasks(); after != before {
		s.t.Errorf("before the %s the tasks were\n%s\nand they are\n%s", direction, before, after)
	}
}

// underLoad takes a step during steady requests. n is the node that it replaces, or nil.
func (s *loadedSwarm) underLoad(step string, n *node, take func()) {
	ends := func(l *requestLoad) bool { return n == s.guest && l.agent.node == n } // a guest's commands end with it
	for _, l := range s.loads {
		if !ends(l) {
			l.agent.mustAsk(nil, "steady", l.url)
		}
	}
	take()
	for _, l := range s.loads {
		if ends(l) {
			l.agent = n.startAgent("--network", "net")
			l.agent.waitFetch(l.url, 3)
			continue
		}
		var r steadyResult
		l.agent.mustAsk(&r, "steadied")
		l.sent, l.resets = l.sent+r.Sent, l.resets+r.Resets
		s.t.Logf("%s: %s: %d requests, %d failed, %d slower than %v", step, l.way, r.Sent, r.Failed, len(r.Slow), steadyLimit)
		mayReset := n != nil && n == l.entry
		if n != nil && r.Sent == 0 || r.Failed > r.Resets || r.Resets > 0 && !mayReset {
			s.t.Errorf("%s: %s: %+v", step, l.way, r)
		}
	}
}

// controlOldTask uses and replaces a task that the earlier program has started.
func (s *loadedSwarm) controlOldTask() {
	s.m.waitPrints("hello", "service", "logs", "--raw", "talk")
	s.m.waitPrints("hello", "exec", "talk.1", "sh", "-c", "echo $WORD")
	s.m.must("service", "update", "-q", "--force", "talk")
}

// finish checks the long connections, and removes the services.
func (s *loadedSwarm) finish() {
	for _, l := range s.loads {
		s.t.Logf("in all: %s: %d requests, %d resets", l.way, l.sent, l.resets)
	}
	// The flow log still names the pool as the client of its connections.
	s.m.waitFlows([]string{fmt.Sprint("container:pool web 7 ok 2 ", s.poolBytes)}, "--from", "pool", "--to", "web")
	s.m.must("kill", "-s", "USR1", "stream.1")
	s.m.waitMentions("echoed", "service", "logs", "--raw", "stream")
	report := s.m.must("service", "logs", "--raw", "stream")
	if s.t.Log("stream:", report); strings.Count(report, "open") != 1 || !strings.HasSuffix(report, "error: <nil>") {
		s.t.Error("the stream has not arrived whole")
	}
	s.m.must("service", "rm", "web", "talk", "echo", "stream")
	for _, n := range s.nodes {
		n.waitPrints("", "ps", "-q", "--filter", "label=com.docker.swarm.task")
	}
}

// longStreamMain sends random bytes to an agent's echo port on one connection, until it gets SIGUSR1. It then prints
// a report, and stays.
func longStreamMain(to string) {
	ctx, _ := signal.NotifyContext(context.Background(), syscall.SIGUSR1)
	c, err := net.Dial("tcp", withPort(to, agentPort+1))
	for ; err != nil; c, err = net.Dial("tcp", withPort(to, agentPort+1)) {
		time.Sleep(100 * time.Millisecond)
	}
	fmt.Println("open")
	echoed, pause, err := echoRandomBytes(ctx, c)
	fmt.Printf("%d bytes were echoed, the longest pause was %v, error: %v\n", echoed, pause.Round(time.Millisecond), err)
	time.Sleep(time.Hour)
}

// echoRandomBytes sends about 1.5 MB/s until ctx ends, and compares each byte of the echo.
func echoRandomBytes(ctx context.Context, c net.Conn) (echoed int, pause time.Duration, err error) {
	random := rand.NewChaCha8([32]byte{})
	sent, got := make([]byte, 32<<10), make([]byte, 32<<10)
	for backoff.Sleep(ctx, 20*time.Millisecond) {
		began := time.Now()
		random.Read(sent)
		if _, err = c.Write(sent); err == nil {
			_, err = io.ReadFull(c, got)
		}
		if err == nil && !bytes.Equal(got, sent) {
			err = fmt.Errorf("the %d bytes at %d differ", len(sent), echoed)
		}
		if err != nil {
			return echoed, pause, err
		}
		echoed, pause = echoed+len(got), max(pause, time.Since(began))
	}
	return echoed, pause, nil
}
