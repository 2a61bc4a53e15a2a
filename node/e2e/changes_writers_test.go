package e2e

import (
	"errors"
	"os"
	"path/filepath"
	"time"
)

// This file has the pinned writers of TestSwarmHeals, and the steps that aim at them.

// writerStopTime is longer than a node needs to start a successor.
const writerStopTime = 4 * time.Second

// startWriters starts a writer on a manager, a worker and the worker behind NAT. The release would not keep the promise.
func (s *swarmChanges) startWriters() {
	s.writerImage = saveWriterImage(s.t)
	s.must("image", "load", "-i", s.writerImage)
	for _, n := range []*node{s.managers[1], s.workers[0], s.workers[2]} {
		w := newWriter(s.t, "writer-"+n.name, n)
		s.writers = append(s.writers, w)
		s.insist(w.createArgs(writerStopTime, pinned)...)
	}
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
	s.insist(w.createArgs(writerStopTime, pinned)...)
	return change{text: "redeploy " + w.name}
}

// updateAndCrash kills a node while a writer stops for an update.
func (s *swarmChanges) updateAndCrash() change {
	w := s.anyWriter()
	s.insist("service", "update", "-d", "--force", w.name)
	return change{text: "update of " + w.name + " and " + s.crash().text}
}
