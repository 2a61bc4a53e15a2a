package background

// Limits of a job object, as in Windows' winnt.h. This file builds everywhere, so that tests on Linux
// cover it.
const (
	jobBreakawayOK       = 0x0800 // a child leaves the job with CREATE_BREAKAWAY_FROM_JOB, which fails otherwise
	jobSilentBreakawayOK = 0x1000 // every child leaves the job
	jobKillOnClose       = 0x2000
)

// jobWarning returns a warning if a child cannot leave a job with these limits, and so ends with it.
func jobWarning(limits uint32) string {
	if limits&jobKillOnClose == 0 || limits&(jobBreakawayOK|jobSilentBreakawayOK) != 0 {
		return ""
	}
	return "the guest will stop when this terminal or session closes, because Windows does not let it leave the session's job object: " +
		`to keep it, run "ovnd up" in another terminal, or "ovnd up --foreground" from the Task Scheduler`
}

// LifetimeWarning returns a warning if a daemon that [Start] has started cannot outlive its caller's
// session, and otherwise "".
func LifetimeWarning() string { return jobWarning(jobLimits()) }
