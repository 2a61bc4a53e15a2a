package demo

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strconv"
	"strings"
	"time"
)

// Names of the guest and of its invitation.
const (
	laptop     = "laptop"
	invitation = "carol"
)

// inviteGuest lets a fourth machine use the network as a guest, and then ends its access.
func (w *walk) inviteGuest(ctx context.Context, s *stepRun) (err error) {
	token, err := w.ovnd(ctx, s, w.manager(), "invite", "create", "--quiet", "--network", network, "--expires", "1h", invitation)
	if err != nil {
		return err
	}
	m := w.manager()
	guest := w.newMachine(laptop, netip.Addr{})
	defer func() { err = errors.Join(err, guest.Stop(changeTimeout)) }()
	s.command(laptop, "up --hostname "+laptop+" --join OVNDINV-1-…")
	began := time.Now()
	if err := guest.up(ctx, strings.TrimSpace(token)); err != nil {
		return err
	}
	s.check("a guest", fmt.Sprintf("joined after %.2f s", time.Since(began).Seconds()), true)
	if err := w.useAsGuest(ctx, s, guest); err != nil {
		return err
	}
	if _, err := w.ovnd(ctx, s, m, "invite", "rm", invitation); err != nil {
		return err
	}
	s.command(laptop, "status --format '{{.Error}}'")
	seen, ended, err := eventually(ctx, changeTimeout, func(ctx context.Context) (string, bool, error) {
		out, _ := guest.ovnd(ctx, "status", "--format", "{{.Error}}") // it fails once access has ended
		return strings.TrimSpace(out), strings.Contains(out, "removed"), nil
	})
	s.check("why its access has ended", seen, ended)
	return err
}

// useAsGuest checks that a guest reaches the service's tasks, and is no node of the swarm.
func (w *walk) useAsGuest(ctx context.Context, s *stepRun, guest *machine) error {
	err := w.inTurn(s, turns*len(w.tasks), func(n int) ([]httpAnswer, error) {
		args := []string{ProbeName, "http", strconv.Itoa(n), "http://" + service + "/"}
		s.command(laptop, "run --network "+network+" -- ovnd "+strings.Join(args, " "))
		out, err := guest.ovnd(ctx, append([]string{"run", "--network", network, "--", guest.self}, args...)...)
		if err != nil {
			return nil, err
		}
		return decode[[]httpAnswer](out)
	})
	if err != nil {
		return err
	}
	out, err := w.ovnd(ctx, s, w.manager(), "guest", "ls", "--format", "{{.Name}} {{.Invitation}}")
	if err != nil {
		return err
	}
	s.equal(laptop+" "+invitation, strings.TrimSpace(out))
	out, err = w.ovnd(ctx, s, w.manager(), "node", "ls", "--quiet")
	s.equal(fmt.Sprintf("%d nodes", len(w.machines)), fmt.Sprintf("%d nodes", len(strings.Fields(out))))
	return err
}
