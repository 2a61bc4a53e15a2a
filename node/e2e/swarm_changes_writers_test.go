package e2e

import (
	"errors"
	"os"
	"path/filepath"
	"time"
)

// This file has the pinned writers of TestSwarmHeals, and the steps that aim at them.

const (
	// writerStopTime is longer than a node needs to start a successor.
	writerStopTime = 4 * time.Second
	// writerDelay is a drain delay in which a test can interrupt a node.
	writerDelay = 3 * time.Second
)

// startWriters starts a writer on a manager, a worker and the worker behind NAT. The release would not keep the promise.
func (s *swarmChanges) startWriters() {
	s.writerImage = saveWriterImage(s.t)
	s.must("image", "load", "-i", s.writerImage)
	for _, n := range []*node{s.managers[1], s.workers[0], s.workers[2]} {
		w := newWriter(s.t, "writer-"+n.name, n)
		s.writers = append(s.writers, w)
		s.createWriter(w)
	}
}

func (s *swarmChanges) createWriter(w *writer) {
	s.insist(w.createArgs(writerStopTime, pinned, drainDelayLabel(writerDelay))...)
}

func (s *swarmChanges) endWriters() {
	for _, w := range s.writers {
		s.t.Logf("%s: %d tasks have acknowledged %d rows", w.name, w.count("start"), w.count("ack"))
		s.insist("service", "rm", w.name)
	}
}

// tryWriters returns an error unless each writer's newest task writes.
func (s *swarmChanges) tryWriters() (err error) {
	for _, w := range s.writers {
		err = errors.Join(err, w.writes(s.node, 1))
	}
	return err
}

func (s *swarmChanges) auditWriters() {
	s.t.Helper()
	for _, w := range s.writers {
		if err := w.audit(); err != nil {
			s.t.Fatal(err)
		}
	}
}

// forgetRows empties the book of a node's writer, because the node has lost its disk.
func (s *swarmChanges) forgetRows(n *node) {
	for _, w := range s.writers {
		if w.host == n {
			os.Remove(filepath.Join(w.book, "log"))
		}
	}
}

func (s *swarmChanges) anyWriter() *writer { return s.writers[s.random.IntN(len(s.writers))] }

// outage cuts a worker off until the managers have given up its writer.
func (s *swarmChanges) outage() change {
	w := s.writers[1+s.random.IntN(2)]
	defer s.drop(w.host, allPackets)()
	step := s.during("outage", w.host)
	s.waitPrints("", "service", "ps", "-q", "--filter", "desired-state=running", "--filter", "node="+w.host.name, w.name)
	return step
}

// redeploy removes a writer and creates it again.
func (s *swarmChanges) redeploy() change {
	w := s.anyWriter()
	s.insist("service", "rm", w.name)
	s.createWriter(w)
	return change{text: "redeploy " + w.name}
}

// updateAndCrash kills a node while a writer stops for an update.
func (s *swarmChanges) updateAndCrash() change {
	w := s.anyWriter()
	s.insist("service", "update", "-d", "--force", w.name)
	return change{text: "update of " + w.name + " and " + s.crash().text}
}

// upgradeInStop replaces a writer's node as the manual says for a node in the foreground: it kills it, and starts it at
// once. That falls into the drain delay, and again into the grace period, for which the successor waits.
func (s *swarmChanges) upgradeInStop() change {
	w := s.anyWriter()
	upgrade := func() {
		w.host.kill()
		w.host.upAgain()
	}
	stop, text := s.stopWriter(w)
	upgrade()
	stop.awaitSignal()
	upgrade()
	stop.expectEnd()
	s.giveUpPoolOf(w.host)
	return change{text: "upgrades of " + w.host.name + " in " + text}
}

// upgradeLeaderInStop is upgradeInStop for the leader, whose successor starts new tasks early and deletes old ones.
func (s *swarmChanges) upgradeLeaderInStop() change {
	leader := leaderOf(s.managers)
	stop, text := s.stopWriter(s.anyWriter())
	if s.random.IntN(2) == 0 {
		stop.awaitSignal()
	}
	leader.kill()
	leader.upAgain()
	stop.awaitSignal()
	stop.expectEnd()
	return change{text: "upgrade of the leader " + leader.name + " in " + text}
}

// restartInStop stops and starts a writer's node in the drain delay or the grace period.
func (s *swarmChanges) restartInStop() change {
	w := s.anyWriter()
	stop, text := s.stopWriter(w)
	if s.random.IntN(2) == 0 {
		stop.awaitSignal()
	}
	stop.expectEndWithNode(w.host.inBackground("down").expectSuccess)
	<-w.host.process.Done()
	w.host.upAgain()
	s.giveUpPoolOf(w.host)
	return change{text: "restart of " + w.host.name + " in " + text}
}

// stopWriter replaces a writer's task, and returns when that task drains.
func (s *swarmChanges) stopWriter(w *writer) (stop *writerStop, text string) {
	if s.random.IntN(2) == 0 {
		return w.watchStop(writerDelay).update(s.insist), "an update of " + w.name
	}
	return w.watchStop(writerDelay).scaleDownAndUp(s.insist), "a scale-down of " + w.name
}
