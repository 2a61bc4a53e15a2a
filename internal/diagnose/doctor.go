package diagnose

// This file has the types for the findings of `ovnd doctor`. The checks are in package doctor: they need Linux and a node's packages.

// A Level is the severity of a finding.
type Level string

const (
	// OK says that there is no problem.
	OK Level = "ok"
	// Warn says that a node works, but slower or without a feature.
	Warn Level = "warn"
	// Fail says that a node does not work as asked.
	Fail Level = "fail"
)

// A Finding is the result of one check.
type Finding struct {
	// Check is the name of the check, which is the same in each run: "tun", "port 4789/udp".
	Check string `json:"Check"`
	Level Level  `json:"Level"`
	// Found is the result in one line.
	Found string `json:"Found"`
	// Remedy is the solution, a command if possible.
	Remedy string `json:"Remedy,omitempty"`
}

// A DoctorReport has the findings of all checks, in a fixed order.
type DoctorReport struct {
	// OK says that nothing failed.
	OK       bool      `json:"OK"`
	Warnings int       `json:"Warnings"`
	Failures int       `json:"Failures"`
	Findings []Finding `json:"Findings"`
}

// NewDoctorReport returns the report of these findings.
func NewDoctorReport(findings []Finding) DoctorReport {
	var r DoctorReport
	for _, f := range findings {
		switch f.Level {
		case Warn:
			r.Warnings++
		case Fail:
			r.Failures++
		}
		r.Findings = append(r.Findings, f)
	}
	r.OK = r.Failures == 0
	return r
}
