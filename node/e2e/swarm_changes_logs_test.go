package e2e

import (
	"errors"
	"fmt"
	"time"

	"github.com/ovnd/ovnd/internal/lab"
)

// This file checks the logs in TestSwarmHeals.

// A managerLog follows the logs on a manager, as long as that manager's process runs.
type managerLog struct {
	*logFollower
	manager *lab.Process
}

// startLogs starts a task on each member that writes numbered lines.
func (s *swarmChanges) startLogs() {
	s.insist(s.counterArgs("count", 500*time.Millisecond, "--mode", "global")...)
	s.logs = make(map[*node]managerLog)
}

func (s *swarmChanges) endLogs() {
	s.insist("service", "rm", "count")
	for _, l := range s.logs {
		l.expectEnd("service count was removed")
	}
}

// awaitLogs waits until a new request shows the task of each member, and the follower on each manager has those lines.
func (s *swarmChanges) awaitLogs(h *healing) {
	s.t.Helper()
	for _, m := range s.managers {
		if l := s.logs[m]; l.manager != m.process {
			s.logs[m] = managerLog{m.followLogs("count"), m.process}
		}
	}
	var newest counts
	h.await("logs", func() (err error) {
		if newest, err = s.managers[h.number%len(s.managers)].newestCounts("count"); err == nil && len(newest) < len(s.members()) {
			err = fmt.Errorf("service logs shows %d tasks", len(newest))
		}
		return err
	})
	h.await("follow", func() (err error) {
		for _, l := range s.logs {
			err = errors.Join(err, l.has(newest))
		}
		return err
	})
}
