package workload

import (
	"net/netip"
	"strings"
	"sync/atomic"

	"github.com/ovnd/ovnd/dataplane/lan"
	"github.com/ovnd/ovnd/internal/flow/flowlog"
	"github.com/ovnd/ovnd/internal/policy/allowlist"
	"github.com/ovnd/ovnd/internal/sandbox"
)

// A namespace is a task's network namespace as the switch sees it: its sockets, its flows and its allowed hosts. It
// takes no lock of the task, and implements fault.Sandbox.
type namespace struct {
	info  *taskInfo
	flows *flowlog.Owner // of the task's ports, for the flow log
	guard *allowlist.Guard
	host  *lan.Host

	member   atomic.Int32 // see pid
	hasOwn6  procCache[bool]
	udpAddrs procCache[map[uint16][]netip.Addr] // of the UDP servers, by port
}

// newNamespace returns a namespace whose guard has no list yet. hosts are the names that --add-host gives the task.
func newNamespace(info *taskInfo, hosts []sandbox.HostEntry, log *flowlog.Log, lookupFile string, dropped *dropWarnings) *namespace {
	flows := &flowlog.Owner{Identity: info.identity, Probes: new(flowlog.Probes)}
	guard := allowlist.NewGuard(allowlist.Config{
		Owner: flows, Log: log, File: lookupFile,
		Warn: func(err error) { info.warn("keep its DNS answers for the node's next start", err) },
	})
	for _, h := range hosts { // the task finds these without a question
		for _, name := range h.Names {
			flows.Lookups.Add(strings.ToLower(name), h.Addr)
		}
	}
	return &namespace{info: info, flows: flows, guard: guard, host: &lan.Host{Warn: func(d *lan.Drops) { dropped.add(info, d) }}}
}

// pid returns a process in the namespace, or 0 before the init has connected.
func (ns *namespace) pid() int { return int(ns.member.Load()) }
