package cli

import (
	"cmp"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/ovnd/ovnd/internal/text/tokentext"
)

// This file tells the CI jobs of one user apart, by the variables of their runners. A job has a state directory of
// its own from `up --ephemeral` until `down`. Everything else is shared.

// JobEnv overrides the name of the job. An empty value means that this is no job.
const JobEnv = "OVND_JOB"

// nameless is the name of all jobs on a runner whose variables ovnd does not know.
const nameless = "CI"

// A runner is a CI system. Its fields are lists of variables.
type runner struct {
	sign string // set in each of its jobs
	name string // the same in all steps of a job, and different in other jobs
	slot string // the same only in jobs that run one after the other
}

// runners lists the known CI systems. Those without a slot kill a job's daemon when the job ends.
var runners = []runner{
	{"CI_JOB_ID", "CI_JOB_ID", "CI_SERVER_URL CI_RUNNER_ID CI_CONCURRENT_ID"}, // GitLab
	// The jobs of a matrix differ only in their runners.
	{"GITHUB_RUN_ID", "GITHUB_RUN_ID GITHUB_RUN_ATTEMPT GITHUB_JOB RUNNER_NAME", ""},
	// Jenkins. The stages of a build may have different executors, and a Makefile on a laptop may have a BUILD_TAG too.
	{"EXECUTOR_NUMBER", "BUILD_TAG", ""},
	{"BUILDKITE_JOB_ID", "BUILDKITE_JOB_ID", "BUILDKITE_AGENT_ID"},
	{"CIRCLE_WORKFLOW_JOB_ID", "CIRCLE_WORKFLOW_JOB_ID", ""},
	{"SYSTEM_JOBID", "SYSTEM_JOBID BUILD_BUILDID", ""}, // Azure Pipelines
	{"JENKINS_NODE_COOKIE", "JENKINS_NODE_COOKIE", ""},
	{"RUNNER_TRACKING_ID", "RUNNER_TRACKING_ID", ""},
}

// IsJob reports whether this process is part of a CI job.
func IsJob() bool {
	name, _ := jobOf(os.LookupEnv)
	return name != ""
}

// An environment looks up a variable of a process.
type environment func(name string) (value string, isSet bool)

func (e environment) get(name string) string {
	value, _ := e(name)
	return value
}

// jobOf returns the name of a process's job, or "" outside of a job. slot is empty if the runner does not tell it.
func jobOf(env environment) (name, slot string) {
	if name, isSet := env(JobEnv); isSet {
		return name, ""
	}
	for _, r := range runners {
		if name, _ = env.values(r.name); name != "" && env.get(r.sign) != "" {
			if slot, isWhole := env.values(r.slot); isWhole {
				return name, slot
			}
			return name, ""
		}
	}
	if isCI, err := strconv.ParseBool(cmp.Or(env.get("CI"), "false")); isCI || err != nil { // some runners put their name there
		return nameless, ""
	}
	return "", ""
}

// values returns those of the named variables that are set, as NAME=VALUE, and whether all are set.
func (e environment) values(names string) (text string, isWhole bool) {
	var found []string
	for name := range strings.FieldsSeq(names) {
		if value := e.get(name); value != "" {
			found = append(found, name+"="+value)
		}
	}
	return strings.Join(found, " "), len(found) == len(strings.Fields(names))
}

// ForgetJobName makes this process, and those that it starts, no longer select the directory of their job.
func ForgetJobName() {
	if IsJob() {
		_ = os.Setenv(JobEnv, nameless) // the name is valid
	}
}

// These are patterns of [path.Match] for the names of variables, in upper case.
const (
	// needed has the variables that a daemon, Go's runtime or credential helpers read.
	needed = `OVND_* PATH HOME USER LOGNAME LANG LC_* TZ PWD TMPDIR XDG_* HTTP_PROXY HTTPS_PROXY NO_PROXY SSL_CERT_FILE SSL_CERT_DIR
		CONTAINER KUBERNETES_SERVICE_HOST GODEBUG GOGC GOMAXPROCS GOMEMLIMIT GOTRACEBACK GORACE GOCOVERDIR
		DBUS_SESSION_BUS_ADDRESS GNUPGHOME PASSWORD_STORE_DIR SYSTEMROOT USERPROFILE APPDATA LOCALAPPDATA TEMP TMP`
	// ofOwner has the job's registry logins, and the marks by which Jenkins, GitHub and Azure find and kill a job's processes.
	ofOwner = `DOCKER_CONFIG DOCKER_AUTH_CONFIG REGISTRY_AUTH_FILE AWS_PROFILE JENKINS_*COOKIE HUDSON_*COOKIE
		BUILD_ID BUILD_NUMBER BUILD_TAG JOB_NAME JOB_BASE_NAME RUNNER_TRACKING_ID VSTS_PROCESS_LOOKUP_ID`
)

// DaemonEnv returns the environment for a daemon in the background. In a job, whose variables have secrets, that is
// only the part that the daemon needs. isShared says that other jobs use the daemon too, so that it must survive this one.
func DaemonEnv(isShared bool) []string {
	if !IsJob() {
		return os.Environ()
	}
	patterns := strings.Fields(needed)
	if !isShared {
		patterns = append(patterns, strings.Fields(ofOwner)...)
	}
	env := slices.DeleteFunc(os.Environ(), func(variable string) bool {
		name, value, _ := strings.Cut(variable, "=")
		return tokentext.Contains(value) || !slices.ContainsFunc(patterns, func(pattern string) bool {
			matches, _ := path.Match(pattern, strings.ToUpper(name)) // the patterns are valid
			return matches
		})
	})
	return append(env, JobEnv+"="+nameless)
}
