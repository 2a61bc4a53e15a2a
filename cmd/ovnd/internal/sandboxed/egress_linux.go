package sandboxed

import (
	"context"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	ovnd "github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/connect"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/flowlog/flowrows"
	"github.com/ovnd/ovnd/internal/policy"
	"github.com/ovnd/ovnd/internal/sandbox"
)

const (
	// lastEntriesTimeout limits the wait for the node's last entries. It is slow only while the sandbox delivers data.
	lastEntriesTimeout = 2 * time.Second
	// reopenInterval is the time between two attempts to reach a node that restarts.
	reopenInterval = 100 * time.Millisecond
	// maxDeniedPorts limits the lines about one host.
	maxDeniedPorts = 3
)

// An unlistedWatch follows the hosts that a command's list lacks. It prints them as they are denied, or collects
// them for an audit.
type unlistedWatch struct {
	out    io.Writer
	api    *ovnd.Client
	req    types.UnlistedRequest
	audit  bool
	exited chan struct{}
	done   chan struct{}
	cancel context.CancelFunc

	// Until done is closed, only the watch's goroutine uses these.
	entries map[string]bool
	lines   map[string]int // by host
}

// watchUnlisted begins to follow a sandbox. The caller must call stop.
func watchUnlisted(ctx context.Context, out io.Writer, api *ovnd.Client, id string, audit bool) (*unlistedWatch, error) {
	w := &unlistedWatch{
		out: out, api: api, req: types.UnlistedRequest{ID: id}, audit: audit, exited: make(chan struct{}), done: make(chan struct{}),
		entries: make(map[string]bool), lines: make(map[string]int),
	}
	ctx, w.cancel = context.WithCancel(context.WithoutCancel(ctx))
	session, err := api.OpenUnlisted(ctx, w.req)
	if err != nil {
		w.cancel()
		return nil, fmt.Errorf("--egress: %w", err)
	}
	go w.follow(ctx, session)
	return w, nil
}

// follow outlasts a restart of the node.
func (w *unlistedWatch) follow(ctx context.Context, session *ovnd.Session) {
	defer close(w.done)
	for last := false; ; {
		if session != nil {
			_ = session.Wait(ctx, w.note) // it ends with the command or with the node
			_ = session.Close()           // nothing was written to it
		}
		if last {
			return
		}
		select {
		case <-w.exited:
			last = true
		case <-time.After(reopenInterval):
		}
		session, _ = w.api.OpenUnlisted(ctx, w.req)
	}
}

func (w *unlistedWatch) note(entry string) {
	if w.entries[entry] {
		return
	}
	w.entries[entry] = true
	host, remark := entry, `, with ":PORT" unless the port is 443`
	if name, _, ok := strings.CutLast(entry, ":"); ok {
		host, remark = name, ""
	}
	w.lines[host]++
	if !w.audit && w.lines[host] <= maxDeniedPorts {
		fmt.Fprintf(w.out, "ovnd: denied %s: to allow it, add %q to --egress%s\n", entry, policy.Shorten([]string{entry})[0], remark)
	}
	if len(w.entries) == policy.MaxUnlisted {
		fmt.Fprintf(w.out, "ovnd: WARNING: the command has asked for %d hosts and ports, so further ones are not printed: see \"ovnd flows\"\n", policy.MaxUnlisted)
	}
}

// stop ends the watch after the command, and returns the entries.
func (w *unlistedWatch) stop() (entries []string) {
	close(w.exited)
	defer time.AfterFunc(lastEntriesTimeout, w.cancel).Stop()
	<-w.done
	w.cancel()
	for entry := range w.entries {
		entries = append(entries, entry)
	}
	return entries
}

// PrintAudit prints the option that allows some results of [policy.HostEntry], and warns of the proxies in flows.
func PrintAudit(w io.Writer, entries []string, flows []types.Flow) {
	for i := range flows {
		if flows[i].Proxy {
			fmt.Fprintln(w, "ovnd: WARNING:", flowrows.ProxyWarning(&flows[i]))
		}
	}
	fmt.Fprintf(w, "ovnd: this option allows the hosts that were used:\n  --egress '%s'\n", strings.Join(policy.Shorten(entries), ","))
}

// printJobAudit prints the result of a command that has run in a sandbox since a time.
func printJobAudit(ctx context.Context, w io.Writer, api *ovnd.Client, job *connect.Job, sandboxName string, since time.Time) {
	q := types.FlowQuery{From: types.FlowContainer + ":" + sandboxName, Since: since, Local: true}
	report, _ := api.Flows(ctx, q) // a guest has no flow log, and so gives no warning
	PrintAudit(w, job.Unlisted, report.Flows)
}

// confine returns the sandbox with what a command's list hides. An audit hides nothing, and a list with the port
// of SSH keeps the agent.
func confine(spec sandbox.Spec, egress policy.Egress, env []string) sandbox.Spec {
	const sshPort = 22
	switch {
	case !egress.Enforced():
		spec.Private = nil
	case egress.Parsed().HasPort(encap.ProtocolTCP, sshPort):
		spec.KeptSocket = os.Getenv("SSH_AUTH_SOCK")
		for _, variable := range env {
			if path, ok := strings.CutPrefix(variable, "SSH_AUTH_SOCK="); ok {
				spec.KeptSocket = path
			}
		}
	}
	return spec
}
