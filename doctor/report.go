// Package doctor checks whether a host can run a node: TUN devices, namespaces, ports,
// sockets, the clock, other overlay networks, and the paths to peers. It needs no
// privilege and leaves nothing behind: it tries sockets, which it closes, and
// namespaces, which end with a child process.
//
//	report := doctor.Examine(ctx, doctor.Config{Mode: doctor.Require})
//
// The child is the program itself, executed again: call [MaybeProbe] first in main.
// On other systems than Linux the package has only the types of a report.
package doctor

import (
	"github.com/ovnd/ovnd/internal/diagnose"
)

type (
	// A Level is the severity of a finding.
	Level = diagnose.Level
	// A Finding is the result of one check: its name in Check, a Level, the result in Found, and a Remedy.
	Finding = diagnose.Finding
	// A Report has the Findings of Examine in a fixed order, and counts Warnings and Failures. OK says that nothing failed.
	Report = diagnose.DoctorReport
)

const (
	// OK says that there is no problem.
	OK = diagnose.OK
	// Warn says that a node works, but slower or without a feature.
	Warn = diagnose.Warn
	// Fail says that a node does not work as asked.
	Fail = diagnose.Fail
)

// NewReport returns the report of these findings.
func NewReport(findings []Finding) Report { return diagnose.NewDoctorReport(findings) }
