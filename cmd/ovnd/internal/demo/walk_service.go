package demo

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/localswarm"
	"github.com/ovnd/ovnd/internal/host/subnets"
)

func (w *walk) createService(ctx context.Context, s *stepRun) error {
	published := fmt.Sprintf("%d:80", w.port)
	out, err := w.ovnd(ctx, s, w.manager(), "service", "create", "--replicas", strconv.Itoa(replicas), "--network", network,
		"--name", service, "-p", published, image)
	if err != nil {
		return err
	}
	w.converged(s, out, replicas)
	return nil
}

// converged checks the last lines of a command that waits for a service.
func (w *walk) converged(s *stepRun, out string, n int) {
	want := fmt.Sprintf("overall progress: %d out of %d tasks", n, n)
	s.check(want, lastLine(out, "overall progress: "), strings.Contains(out, want))
	last := lastLine(out, "verify: ")
	s.check("verify: Service … converged", last, strings.HasPrefix(last, "verify: Service ") && strings.HasSuffix(last, " converged"))
}

// lastLine returns the last line of out that begins with prefix.
func lastLine(out, prefix string) string {
	for _, line := range slices.Backward(strings.Split(out, "\n")) {
		if strings.HasPrefix(line, prefix) {
			return strings.TrimSpace(line)
		}
	}
	return "nothing"
}

func (w *walk) listTasks(ctx context.Context, s *stepRun) error {
	out, err := w.ovnd(ctx, s, w.manager(), "service", "ls", "--filter", "name="+service, "--format", "{{.Name}} {{.Mode}} {{.Replicas}} {{.Image}} {{.Ports}}")
	if err != nil {
		return err
	}
	s.equal(fmt.Sprintf("%s replicated %d/%d %s:latest *:%d->80/tcp", service, replicas, replicas, image, w.port), strings.TrimSpace(out))
	s.command(w.manager().Name, "service ps "+service)
	if w.tasks, err = w.runningTasks(ctx, service); err != nil {
		return err
	}
	everywhere := !slices.ContainsFunc(w.machines, func(m *machine) bool {
		return !slices.ContainsFunc(w.tasks, func(t task) bool { return t.on == m })
	})
	s.check(fmt.Sprintf("%d run, some on every node", replicas), fmt.Sprintf("%d run: %s", len(w.tasks), w.spread(w.tasks)), len(w.tasks) == replicas && everywhere)
	for _, m := range w.machines {
		out, err := w.ovnd(ctx, s, m, "ps", "--format", "{{.Names}}")
		if err != nil {
			return err
		}
		var want []string
		for _, t := range w.tasks {
			if t.on == m {
				want = append(want, t.name)
			}
		}
		got := strings.Fields(out)
		slices.Sort(want)
		slices.Sort(got)
		s.equal(strings.Join(want, "\n"), strings.Join(got, "\n"))
	}
	return nil
}

func (w *walk) inspectService(ctx context.Context, s *stepRun) error {
	type vip struct {
		NetworkID string
		Addr      netip.Prefix
	}
	out, err := w.ovnd(ctx, s, w.manager(), "service", "inspect", service)
	if err != nil {
		return err
	}
	found, err := decode[[]struct {
		Endpoint struct{ VirtualIPs []vip }
	}](out)
	if err != nil || len(found) != 1 {
		return fmt.Errorf("service inspect: %d services, %w", len(found), err)
	}
	id, err := w.manager().ovnd(ctx, "network", "inspect", "--format", "{{.ID}}", network)
	if err != nil {
		return err
	}
	var seen []string
	for _, v := range found[0].Endpoint.VirtualIPs {
		seen = append(seen, v.Addr.String())
		if v.NetworkID == strings.TrimSpace(id) {
			w.vip = v.Addr.Addr()
		}
	}
	ok := len(seen) == 2 && w.subnet.Contains(w.vip)
	s.check("one on ingress, one in "+w.subnet.String(), strings.Join(seen, ", "), ok)
	return nil
}

func (w *walk) interfaces(ctx context.Context, s *stepRun) error {
	t := w.tasks[0]
	ifaces, err := probe[[]ifaceAnswer](ctx, s, t, "interfaces")
	if err != nil {
		return err
	}
	w.checkInterfaces(s, ifaces)
	return nil
}

// checkInterfaces compares a task's interfaces with Docker's order: ingress, the
// network, the gateway bridge. Each node chooses the bridge's subnet itself, among the
// private and shared ranges that its machine does not use.
func (w *walk) checkInterfaces(s *stepRun, ifaces []ifaceAnswer) {
	for _, want := range []struct {
		name, where string
		mtu         int
		in          func(netip.Addr) bool
	}{
		{"eth0", "in " + w.ingress.String(), plainMTU, w.ingress.Contains},
		{"eth1", "in " + w.subnet.String(), w.mtu(), w.subnet.Contains},
		{"eth2", "on the gateway bridge", 1500, func(a netip.Addr) bool {
			return (a.IsPrivate() || subnets.Shared.Contains(a)) && !w.ingress.Contains(a) && !w.subnet.Contains(a)
		}},
	} {
		seen, ok := "absent", false
		for _, i := range ifaces {
			if i.Name != want.name {
				continue
			}
			seen = fmt.Sprintf("%s: %s, MTU %d", i.Name, strings.Join(i.Addrs, ", "), i.MTU)
			p, err := i.prefix()
			ok = err == nil && i.MTU == want.mtu && want.in(p.Addr())
		}
		s.check(fmt.Sprintf("%s: %s, MTU %d", want.name, want.where, want.mtu), seen, ok)
	}
}

// prefix returns the interface's only IPv4 address.
func (i ifaceAnswer) prefix() (netip.Prefix, error) {
	if len(i.Addrs) != 1 {
		return netip.Prefix{}, fmt.Errorf("%s has %d IPv4 addresses", i.Name, len(i.Addrs))
	}
	return netip.ParsePrefix(i.Addrs[0])
}

// gateway returns the address of the gateway bridge's gateway: the first address in the
// subnet of the task's last interface.
func gateway(ifaces []ifaceAnswer) (netip.Addr, error) {
	if len(ifaces) == 0 {
		return netip.Addr{}, errors.New("the task has no interface")
	}
	p, err := ifaces[len(ifaces)-1].prefix()
	return p.Masked().Addr().Next(), err
}

func (w *walk) createDNSRR(ctx context.Context, s *stepRun) error {
	m := w.manager()
	_, err := w.ovnd(ctx, s, m, "service", "create", "--name", dnsrr, "--endpoint-mode", "dnsrr", "-p", "81:80", image)
	const refused = "EndpointSpec: port published with ingress mode can't be used with dnsrr mode"
	seen := "no error"
	if err != nil {
		seen = err.Error()
	}
	s.check("… "+refused, seen, strings.HasSuffix(seen, refused))
	out, err := w.ovnd(ctx, s, m, "service", "create", "--replicas", strconv.Itoa(dnsrrSize), "--name", dnsrr, "--network", network,
		"--endpoint-mode", "dnsrr", image)
	if err != nil {
		return err
	}
	w.converged(s, out, dnsrrSize)
	tasks, err := w.runningTasks(ctx, dnsrr)
	if err != nil {
		return err
	}
	want := addresses(tasks)
	s.check("three tasks", fmt.Sprintf("%d tasks", len(want)), len(want) == dnsrrSize)
	if err := resolves(ctx, s, w.tasks[0], dnsrr, "A", want); err != nil {
		return err
	}
	pages, err := probe[[]httpAnswer](ctx, s, w.tasks[0], "http", "3", "http://"+dnsrr+"/")
	if err != nil {
		return err
	}
	s.check("3 pages", describe(pages), allPages(pages, 3))
	return nil
}

func (w *walk) scale(ctx context.Context, s *stepRun) error {
	for _, n := range []int{scaled, replicas} {
		if _, err := w.ovnd(ctx, s, w.manager(), "service", "scale", "--detach", fmt.Sprintf("%s=%d", service, n)); err != nil {
			return err
		}
		if err := w.countTasks(ctx, s, n); err != nil {
			return err
		}
	}
	return w.awaitReplicas(ctx, s, replicas, changeTimeout)
}

// awaitReplicas checks that the service gets n running tasks, and remembers them.
func (w *walk) awaitReplicas(ctx context.Context, s *stepRun, n int, timeout time.Duration) error {
	seen, ok, err := eventually(ctx, timeout, func(ctx context.Context) (string, bool, error) {
		tasks, err := w.runningTasks(ctx, service)
		w.tasks = tasks
		return fmt.Sprintf("%d/%d", len(tasks), n), len(tasks) == n, err
	})
	s.check(fmt.Sprintf("%d/%d", n, n), seen, ok)
	return err
}

// countTasks waits until DNS returns n tasks of the service.
func (w *walk) countTasks(ctx context.Context, s *stepRun, n int) error {
	t := w.tasks[0]
	s.command(t.on.Name, "exec "+t.short()+" ovnd "+ProbeName+" dns tasks."+service+" A")
	began := time.Now()
	seen, ok, err := eventually(ctx, 2*changeTimeout, func(ctx context.Context) (string, bool, error) {
		answer, err := quietProbe[dnsAnswer](ctx, t, "dns", "tasks."+service, "A")
		return fmt.Sprintf("%d addresses after %.1f s", len(answer.Answers), time.Since(began).Seconds()), len(answer.Answers) == n, err
	})
	if err != nil {
		return err
	}
	s.check(fmt.Sprintf("%d addresses", n), seen, ok)
	return nil
}

func (w *walk) killTask(ctx context.Context, s *stepRun) error {
	victim, witness := w.tasks[len(w.tasks)-1], w.tasks[0]
	type result struct {
		answer watchAnswer
		err    error
	}
	watched := make(chan result, 1)
	s.command(witness.on.Name, "exec "+witness.short()+" ovnd "+ProbeName+" watch tasks."+service+" "+victim.addr.String()+" 30")
	go func() {
		a, err := quietProbe[watchAnswer](ctx, witness, "watch", "tasks."+service, victim.addr.String(), "30")
		watched <- result{a, err}
	}()
	killed := time.Now()
	if _, err := w.ovnd(ctx, s, victim.on, "kill", victim.name); err != nil {
		<-watched
		return err
	}
	r := <-watched
	if r.err != nil {
		return r.err
	}
	seen := "still there after 30 s"
	if !r.answer.At.IsZero() {
		seen = fmt.Sprintf("gone after %.2f s, %d addresses left", r.answer.At.Sub(killed).Seconds(), len(r.answer.Answers))
	}
	// The check is the order of events. Only the output shows the duration, because a
	// busy machine takes more than the usual half second.
	s.check("out of DNS before another runs", seen, !r.answer.At.IsZero() && len(r.answer.Answers) == replicas-1)
	return w.replaced(ctx, s, victim)
}

// replaced waits until another task has replaced one that was killed.
func (w *walk) replaced(ctx context.Context, s *stepRun, victim task) error {
	s.command(w.manager().Name, "service ps "+service)
	began := time.Now()
	seen, ok, err := eventually(ctx, 2*changeTimeout, func(ctx context.Context) (string, bool, error) {
		tasks, err := w.runningTasks(ctx, service)
		gone := !slices.ContainsFunc(tasks, func(t task) bool { return t.id == victim.id })
		if gone && len(tasks) == replicas {
			w.tasks = tasks
		}
		return fmt.Sprintf("%d/%d after %.1f s", len(tasks), replicas, time.Since(began).Seconds()), gone && len(tasks) == replicas, err
	})
	if err != nil {
		return err
	}
	s.check(fmt.Sprintf("%d/%d again", replicas, replicas), seen, ok)
	out, err := w.manager().ovnd(ctx, "service", "ps", "--no-trunc", "--filter", "desired-state=shutdown", "--format", "{{.ID}} {{.Name}} {{.Error}}", service)
	if err != nil {
		return err
	}
	history := "nothing"
	for line := range strings.Lines(out) {
		if rest, ok := strings.CutPrefix(line, victim.id+" "); ok {
			history = strings.TrimSpace(rest)
		}
	}
	want := fmt.Sprintf(`%s.%d "task: non-zero exit (137)"`, service, victim.slot)
	s.check(`\_ `+want, `\_ `+strings.TrimPrefix(history, `\_ `), strings.TrimPrefix(history, `\_ `) == want)
	return nil
}

func (w *walk) remove(ctx context.Context, s *stepRun) error {
	out, err := w.ovnd(ctx, s, w.manager(), "service", "rm", service, dnsrr)
	if err != nil {
		return err
	}
	s.equal(service+"\n"+dnsrr, strings.TrimSpace(out))
	for _, m := range w.machines {
		s.command(m.Name, "ps --quiet")
		seen, ok, err := eventually(ctx, 2*changeTimeout, func(ctx context.Context) (string, bool, error) {
			out, err := m.ovnd(ctx, "ps", "--quiet")
			n := len(strings.Fields(out))
			return fmt.Sprintf("%d tasks", n), n == 0 && err == nil, err
		})
		if err != nil {
			return err
		}
		s.check("0 tasks", seen, ok)
	}
	seen, ok, err := eventually(ctx, changeTimeout, func(ctx context.Context) (string, bool, error) {
		_, err := w.manager().ovnd(ctx, "network", "rm", network)
		if err != nil {
			return err.Error(), false, nil //nolint:nilerr // it is what is seen
		}
		return network, true, nil
	})
	s.command(w.manager().Name, "network rm "+network)
	s.check(network, seen, ok)
	if err != nil {
		return err
	}
	for _, m := range w.machines {
		free, _, _ := eventually(ctx, changeTimeout, func(context.Context) (string, bool, error) {
			return map[bool]string{true: "closed", false: "open"}[localswarm.TCPFree(m.Addr.Addr(), w.port)], localswarm.TCPFree(m.Addr.Addr(), w.port), nil
		})
		s.equal(fmt.Sprintf("%s:%d closed", m.Addr.Addr(), w.port), fmt.Sprintf("%s:%d %s", m.Addr.Addr(), w.port, free))
	}
	return nil
}

func addresses(tasks []task) []string {
	all := make([]string, 0, len(tasks))
	for _, t := range tasks {
		all = append(all, t.addr.String())
	}
	return sorted(all)
}

func sorted(all []string) []string { return slices.Sorted(slices.Values(all)) }
