package spec

import (
	"errors"
	"fmt"
	"regexp"

	"github.com/moby/moby/v2/errdefs"
)

// problems collects all errors in a request, so that the user can correct them
// together.
type problems []error

func (p *problems) add(err error) {
	if err != nil {
		*p = append(*p, err)
	}
}

func (p *problems) addf(format string, a ...any) { p.add(fmt.Errorf(format, a...)) }

// err returns nil if there are no problems, and otherwise an error with a line for
// each.
func (p problems) err() error { return errors.Join(p...) }

func invalid(format string, a ...any) error {
	return errdefs.InvalidParameter(fmt.Errorf(format, a...))
}

// stackLabel marks the services of `docker stack deploy`.
const stackLabel = "com.docker.stack.namespace"

// composeKeys maps the options of `service create` to the keys of a compose file.
var composeKeys = map[string]string{
	"--cap-add":           "cap_add",
	"--config":            "configs",
	"--constraint":        "deploy.placement.constraints",
	"--credential-spec":   "credential_spec",
	"--env":               "environment",
	"--host":              "extra_hosts",
	"--hostname":          "hostname",
	"--isolation":         "isolation",
	"--limit-cpu":         "deploy.resources.limits.cpus",
	"--limit-memory":      "deploy.resources.limits.memory",
	"--limit-pids":        "deploy.resources.limits.pids",
	"--log-driver":        "logging.driver",
	"--log-opt":           "logging.options",
	"--mount":             "volumes",
	"--network":           "networks",
	"--read-only":         "read_only",
	"--reserve-cpu":       "deploy.resources.reservations.cpus",
	"--rollback-order":    "deploy.rollback_config.order",
	"--secret":            "secrets",
	"--stop-grace-period": "stop_grace_period",
	"--stop-signal":       "stop_signal",
	"--sysctl":            "sysctls",
	"--ulimit":            "ulimits",
	"--update-order":      "deploy.update_config.order",
	"--user":              "user",
	"--workdir":           "working_dir",
	"-p":                  "ports",
}

var flagName = regexp.MustCompile(`\B-(?:-[a-z]+(?:-[a-z]+)*|p)\b`)

// A rewordedError has another text than its cause.
type rewordedError struct {
	error
	text string
}

func (e rewordedError) Error() string { return e.text }
func (e rewordedError) Unwrap() error { return e.error }

// inUsersWords replaces options in an error by the keys of a compose file, if the
// service comes from one.
func inUsersWords(err error, labels map[string]string) error {
	if _, ok := labels[stackLabel]; err == nil || !ok {
		return err
	}
	return rewordedError{err, inFlagsOf(err.Error(), labels)}
}

// inFlagsOf replaces options in a text about a service by the keys of a compose file,
// if the service comes from one.
func inFlagsOf(text string, labels map[string]string) string {
	if _, ok := labels[stackLabel]; !ok {
		return text
	}
	return flagName.ReplaceAllStringFunc(text, func(flag string) string {
		if key, ok := composeKeys[flag]; ok {
			return key
		}
		return flag
	})
}

// swarmScopeOnly returns Docker's error for a service on a network that belongs to one
// host.
func swarmScopeOnly(name string) error {
	return errdefs.Forbidden(fmt.Errorf("The network %s cannot be used with services. Only networks scoped to the swarm can be used, such as those created with the overlay driver.", name)) //nolint:staticcheck,revive // Docker's words
}
