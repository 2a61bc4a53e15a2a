package demo

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
)

// stranger is a service that the rule does not list.
const stranger = "stranger"

// addRule lets only the tasks of the first service reach the second.
func (w *walk) addRule(ctx context.Context, s *stepRun) error {
	m := w.manager()
	before, err := w.runningTasks(ctx, dnsrr)
	if err != nil {
		return err
	}
	if _, err := w.ovnd(ctx, s, m, "service", "update", "--detach", "--label-add", "ovnd.allow.80="+service+",outside", dnsrr); err != nil {
		return err
	}
	if _, err := w.ovnd(ctx, s, m, "service", "create", "--detach", "--name", stranger, "--network", network, image); err != nil {
		return err
	}
	err = w.refuseStranger(ctx, s)
	if _, removeErr := w.ovnd(ctx, s, m, "service", "rm", stranger); err != nil || removeErr != nil {
		return errors.Join(err, removeErr)
	}
	pages, err := probe[[]httpAnswer](ctx, s, w.tasks[0], "http", "3", "http://"+dnsrr+"/")
	if err != nil {
		return err
	}
	s.check("3 pages", describe(pages), allPages(pages, 3))
	s.command(m.Name, "service ps "+dnsrr)
	after, err := w.runningTasks(ctx, dnsrr)
	kept := slices.DeleteFunc(after, func(t task) bool { return !slices.Contains(before, t) })
	s.equal(fmt.Sprintf("the same %d tasks", dnsrrSize), fmt.Sprintf("the same %d tasks", len(kept)))
	return err
}

// refuseStranger waits for the stranger's task, and checks that its connection is refused.
func (w *walk) refuseStranger(ctx context.Context, s *stepRun) error {
	var tasks []task
	_, running, err := eventually(ctx, 2*changeTimeout, func(ctx context.Context) (_ string, ok bool, err error) {
		tasks, err = w.runningTasks(ctx, stranger)
		return "", len(tasks) > 0, err
	})
	if !running {
		return errors.Join(errors.New("no task of "+stranger+" runs"), err)
	}
	args := []string{"http", "1", "http://" + dnsrr + "/"}
	s.command(tasks[0].on.Name, "exec "+tasks[0].short()+" ovnd "+ProbeName+" "+strings.Join(args, " "))
	seen, refused, err := eventually(ctx, changeTimeout, func(ctx context.Context) (string, bool, error) {
		pages, err := quietProbe[[]httpAnswer](ctx, tasks[0], args...)
		if err != nil {
			return "", false, err
		}
		seen := pages[0].Error + strings.TrimSpace(pages[0].Start) // a proxy has its error in the body
		return seen, strings.Contains(seen, "refused") || strings.Contains(seen, "does not allow"), nil
	})
	s.check("connection refused", seen, refused)
	return err
}
