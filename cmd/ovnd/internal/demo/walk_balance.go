package demo

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"
)

// balanceLocal adds the label ovnd.balance=local for a moment.
func (w *walk) balanceLocal(ctx context.Context, s *stepRun) error {
	if _, err := w.ovnd(ctx, s, w.manager(), "service", "update", "--detach", "--label-add", "ovnd.balance=local", service); err != nil {
		return err
	}
	for _, m := range w.machines {
		if err := w.answeredBy(ctx, s, m, m); err != nil {
			return err
		}
	}
	if _, err := w.ovnd(ctx, s, w.manager(), "service", "update", "--detach", "--label-rm", "ovnd.balance", service); err != nil {
		return err
	}
	for _, m := range w.machines {
		if err := w.answeredBy(ctx, s, m, w.machines...); err != nil {
			return err
		}
	}
	return nil
}

// answeredBy checks that the tasks of some machines answer at the published port of one.
func (w *walk) answeredBy(ctx context.Context, s *stepRun, at *machine, machines ...*machine) error {
	describe := func(answers func(i int) bool) string {
		var names []string
		for i, t := range w.tasks {
			if answers(i) {
				names = append(names, fmt.Sprintf("%s.%d", service, t.slot))
			}
		}
		return fmt.Sprintf("at %s: %s", at.Name, strings.Join(names, ", "))
	}
	expected := describe(func(i int) bool { return slices.Contains(machines, w.tasks[i].on) })
	seen, ok, err := eventually(ctx, 30*time.Second, func(ctx context.Context) (string, bool, error) {
		hits := w.hits(get(ctx, len(w.tasks), fmt.Sprintf("http://%s:%d/", at.Addr.Addr(), w.port)))
		seen := describe(func(i int) bool { return hits[i] > 0 })
		return seen, seen == expected, nil
	})
	s.check(expected, seen, ok)
	return err
}
