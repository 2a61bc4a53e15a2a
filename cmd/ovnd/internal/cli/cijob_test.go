package cli

import (
	"os"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/disk/statedir"
)

// enter gives the test only these variables of runners, and returns the job's directory.
func enter(t *testing.T, variables string) string {
	t.Helper()
	for _, r := range append(runners, runner{name: "CI " + JobEnv}) {
		for name := range strings.FieldsSeq(r.sign + " " + r.name + " " + r.slot) {
			t.Setenv(name, "") // restores it
			_ = os.Unsetenv(name)
		}
	}
	for variable := range strings.FieldsSeq(variables) {
		name, value, _ := strings.Cut(variable, "=")
		t.Setenv(name, value)
	}
	return JobDir()
}

func TestWhatIsAJob(t *testing.T) {
	for variables, want := range map[string]struct{ isJob, hasDir bool }{
		"": {}, "CI=false": {}, "CI=0": {}, "BUILD_TAG=v1": {}, "CI_JOB_ID=1 OVND_JOB=": {},
		"CI=true": {isJob: true}, "CI=woodpecker": {isJob: true},
		"CI=false CI_JOB_ID=1": {true, true}, "OVND_JOB=nightly": {true, true},
	} {
		if dir := enter(t, variables); IsJob() != want.isJob || statedir.IsJobDir(dir) != want.hasDir {
			t.Errorf("%s: IsJob is %v and Dir %q, want %+v", variables, IsJob(), dir, want)
		}
	}
}

func TestJobsAreToldApart(t *testing.T) {
	const gitLab = "CI_SERVER_URL=a CI_RUNNER_ID=7 "
	for _, c := range []struct {
		first, second      string
		isSame, isLeftOver bool
	}{
		{"EXECUTOR_NUMBER=0 BUILD_TAG=app-1", "EXECUTOR_NUMBER=1 BUILD_TAG=app-1", true, false},
		{"EXECUTOR_NUMBER=0 BUILD_TAG=app-1", "EXECUTOR_NUMBER=0 BUILD_TAG=app-2", false, false},
		{"GITHUB_RUN_ID=1 RUNNER_NAME=a", "GITHUB_RUN_ID=1 RUNNER_NAME=b", false, false},
		{"CI_JOB_ID=1", "CI_JOB_ID=2", false, false},
		{gitLab + "CI_JOB_ID=1", gitLab + "CI_JOB_ID=2", false, false},
		{gitLab + "CI_JOB_ID=1 CI_CONCURRENT_ID=0", gitLab + "CI_JOB_ID=2 CI_CONCURRENT_ID=1", false, false},
		{gitLab + "CI_JOB_ID=1 CI_CONCURRENT_ID=0", gitLab + "CI_JOB_ID=2 CI_CONCURRENT_ID=0", false, true},
		{gitLab + "OVND_JOB=a CI_JOB_ID=1 CI_CONCURRENT_ID=0", gitLab + "OVND_JOB=a CI_JOB_ID=2 CI_CONCURRENT_ID=1", true, false},
	} {
		first, second := enter(t, c.first), enter(t, c.second)
		if (first == second) != c.isSame || IsJobLeftBehind(first) != c.isLeftOver {
			t.Errorf("%+v: the directories are %s and %s, and IsLeftBehind is %v", c, first, second, IsJobLeftBehind(first))
		}
	}
}
