package e2e

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// startAgent runs an agent in a sandbox of the node and waits until it answers.
func (n *node) startAgent(runArgs ...string) *sandbox {
	n.t.Helper()
	exe := testProgram(n.t)
	s := n.sandbox(append(runArgs, "--env", agentEnv+"=1"), exe)
	s.waitOutput("agent ready")
	return s
}

// ask sends a command to the agent and returns the answer.
func (s *sandbox) ask(out any, command ...string) error {
	s.node.t.Helper()
	before := strings.Count(s.out.String(), "\nanswer ")
	if _, err := fmt.Fprintln(s.stdin, strings.Join(command, " ")); err != nil {
		return err
	}
	var line string
	ended := false
	eventually.Within(5*time.Minute).NoError(s.node.t, "agent answers "+strings.Join(command, " "), func() error {
		gone := s.ended() // ignore earlier output
		answers := strings.Split(s.out.String(), "\nanswer ")
		if len(answers) < before+2 || !strings.Contains(answers[before+1], "\n") {
			ended = gone
			if gone {
				return nil
			}
			return errors.New("no answer")
		}
		line, _, _ = strings.Cut(answers[before+1], "\n")
		return nil
	})
	if ended {
		return errors.New("the agent has ended")
	}
	var ans answer
	if err := json.Unmarshal([]byte(line), &ans); err != nil {
		return fmt.Errorf("%q: %w", line, err)
	}
	if ans.Err != "" {
		return fmt.Errorf("%s in sandbox on %s: %s", command[0], s.node.name, ans.Err)
	}
	if out != nil {
		return json.Unmarshal(ans.Out, out)
	}
	return nil
}

// mustAsk is ask, but ends the test on an error.
func (s *sandbox) mustAsk(out any, command ...string) {
	s.node.t.Helper()
	if err := s.ask(out, command...); err != nil {
		s.node.t.Fatal(err)
	}
}

// waitNames waits until a name has n addresses, which gossip delivers.
func (s *sandbox) waitNames(name string, n int) (addrs []string) {
	s.node.t.Helper()
	eventually.NoError(s.node.t, fmt.Sprintf("%s has %d addresses", name, n), func() error {
		addrs = nil
		if err := s.ask(&addrs, "lookup", name); err != nil || len(addrs) != n {
			return fmt.Errorf("%v, %w", addrs, err)
		}
		return nil
	})
	return addrs
}

// waitFetch waits until n tasks have answered at a URL.
func (s *sandbox) waitFetch(url string, n int) {
	s.node.t.Helper()
	eventually.NoError(s.node.t, fmt.Sprintf("%d tasks answer at %s", n, url), func() error {
		var got fetched
		if err := s.ask(&got, "fetch", url, fmt.Sprint(2*n), "1"); err != nil || got.Failed > 0 || len(got.Who) != n {
			return fmt.Errorf("%w, %+v", err, got)
		}
		return nil
	})
}

// background starts a command that counts. It returns a function that waits for the
// result and compares it.
func (s *sandbox) background(command ...string) func(t *testing.T, want int) {
	type reply struct {
		n   int
		err error
	}
	done := make(chan reply, 1)
	go func() {
		var r reply
		r.err = s.ask(&r.n, command...)
		done <- r
	}()
	return func(t *testing.T, want int) {
		t.Helper()
		if r := <-done; r.err != nil || r.n != want {
			t.Errorf("%s: %d of %d, %v", strings.Join(command, " "), r.n, want, r.err)
		}
	}
}

// open makes the agent open a connection to another agent, for "exchange". The first
// attempt may come before gossip has announced the other agent's node.
func (s *sandbox) open(to string) {
	s.node.t.Helper()
	eventually.NoError(s.node.t, "a connection to "+to, func() error { return s.ask(nil, "open", to) })
}

// addr returns the sandbox's address on its first overlay interface.
func (s *sandbox) addr() string {
	s.node.t.Helper()
	var links []link
	s.mustAsk(&links, "interfaces")
	for _, l := range links {
		if l.Name == "eth0" && len(l.Addrs) > 0 {
			host, _, _ := strings.Cut(l.Addrs[0], "/")
			return host
		}
	}
	s.node.t.Fatalf("no eth0 with an address in %+v", links)
	return ""
}
