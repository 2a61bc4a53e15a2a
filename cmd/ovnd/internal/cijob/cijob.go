// Package cijob tells the CI jobs of one user apart, by the variables of their runners.
package cijob

import (
	"os"
	"path"
	"slices"
	"strings"

	"github.com/ovnd/ovnd/internal/util/tokentext"
)

// Env overrides the name of the job. An empty value means that this is no job.
const Env = "OVND_JOB"

// identities lists, for each runner, the variables that are the same in all steps of a job and tell it from other jobs.
// The first one has to be set: a Makefile on a laptop may have a BUILD_TAG too.
var identities = []string{
	"CI_JOB_ID", // GitLab
	"GITHUB_RUN_ID GITHUB_RUN_ATTEMPT GITHUB_JOB RUNNER_NAME", // the jobs of a matrix differ only in their runners
	"EXECUTOR_NUMBER BUILD_TAG",                               // Jenkins; scripts change its cookie for single commands
	"BUILDKITE_JOB_ID", "CIRCLE_WORKFLOW_JOB_ID", "SYSTEM_JOBID BUILD_BUILDID", "JENKINS_NODE_COOKIE", "RUNNER_TRACKING_ID",
}

// Current returns the name of this process's job, such as "CI_JOB_ID=17", or "" outside of a job.
func Current() string {
	if job, isSet := os.LookupEnv(Env); isSet {
		return job
	}
	for _, names := range identities {
		var found []string
		for name := range strings.FieldsSeq(names) {
			if value := os.Getenv(name); value != "" {
				found = append(found, name+"="+value)
			} else if found == nil {
				break
			}
		}
		if found != nil {
			return strings.Join(found, " ")
		}
	}
	if os.Getenv("CI") != "" {
		return "CI" // another runner, whose jobs all look the same
	}
	return ""
}

// These are patterns of [path.Match] for the names of variables, in upper case.
const (
	// needed is read by a daemon, Go's runtime or credential helpers.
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
	job, patterns := Current(), strings.Fields(needed)
	if job == "" {
		return os.Environ()
	}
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
	return append(env, Env+"="+job)
}
