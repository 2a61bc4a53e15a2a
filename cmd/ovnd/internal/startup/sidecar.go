package startup

import (
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/internal/guest/sidecar"
)

// maxDrainTimeout limits --drain-timeout and --stop-delay.
const maxDrainTimeout = time.Hour

// sidecarFlags are the flags of `up` for a node or guest that runs beside an application.
type sidecarFlags struct {
	services, checks          []string
	forwards, forwardNetworks []string
	allUsers                  bool
	drainTimeout, stopDelay   string
	probes                    string
}

func (f *sidecarFlags) add(flags *pflag.FlagSet) {
	flags.StringSliceVar(&f.services, "service", nil, `Make an application that runs beside this node or guest an instance of service NAME, or NAME=PORT if it listens on another port (see "service create --sidecar")`)
	flags.StringSliceVar(&f.checks, "service-check", nil, "Give that application traffic only while it answers an HTTP GET of [NAME=][:PORT]/PATH with a status below 400")
	flags.StringSliceVar(&f.forwards, "forward", nil, `Forward local ports while the node runs, in the forms of "ovnd forward": db:5432 or "8080 web:80"; repeat for more`)
	flags.StringSliceVar(&f.forwardNetworks, "forward-network", nil, "Network that the forwards connect to; repeat for more (default a guest's networks, or the only attachable one)")
	flags.BoolVar(&f.allUsers, "all-users", false, "Let all users of this machine or pod use --forward and --proxy, without a password")
	flags.StringVar(&f.drainTimeout, "drain-timeout", "", "How long a sidecar that stops waits for its application's connections (default 8s)")
	flags.StringVar(&f.stopDelay, "stop-delay", "", "How long forwards, the proxy and published ports stay open after SIGTERM, even if unused; the drain timeout starts afterwards (default 0s)")
	flags.StringVar(&f.probes, "probes", "", "Serve /startupz, /livez, /readyz and /metrics without a password at ADDR:PORT, :PORT for all addresses, or a PORT of 127.0.0.1")
}

// read checks the flags, and sets the fields of u that follow from them.
func (f *sidecarFlags) read(u *Call) (err error) {
	if u.Services, err = parseSidecars(f.services); err != nil {
		return err
	}
	u.Sidecar.AllUsers = f.allUsers
	if u.Sidecar.Checks, err = parseChecks(f.checks, u.Services); err != nil {
		return err
	}
	if u.Sidecar.Forwards, err = f.parseForwards(); err != nil {
		return err
	}
	if u.Sidecar.DrainTimeout, err = parseDrainTimeout(f.drainTimeout); err != nil {
		return err
	}
	if u.Sidecar.StopDelay, err = parseDrainTime("--stop-delay", f.stopDelay); err != nil {
		return err
	}
	u.probesAddr, err = probesAddr(f.probes)
	u.Sidecar.IsSidecar = len(u.Services)+len(u.Sidecar.Forwards) > 0 || u.probesAddr != ""
	u.Sidecar.Life = new(sidecar.Life)
	return err
}

// serviceName matches the names that SwarmKit accepts.
var serviceName = regexp.MustCompile(`^[a-zA-Z0-9](?:[-_]*[A-Za-z0-9]+)*$`)

// parseSidecars reads NAME and NAME=PORT.
func parseSidecars(list []string) (map[string]uint16, error) {
	if len(list) == 0 {
		return nil, nil
	}
	services := make(map[string]uint16)
	for _, s := range list {
		name, portText, named := strings.Cut(s, "=")
		if !serviceName.MatchString(name) {
			return nil, fmt.Errorf("--service %q: %q is not the name of a service", s, name)
		}
		if _, twice := services[name]; twice {
			return nil, fmt.Errorf("--service %q: service %s is given twice, but a node can have only one application for each service", s, name)
		}
		var port uint16
		if named {
			var err error
			if port, err = cli.ParsePort(portText); err != nil {
				return nil, fmt.Errorf("--service %q: %w", s, err)
			}
		}
		services[name] = port
	}
	return services, nil
}

// parseChecks reads [NAME=][:PORT]/PATH. Without NAME there must be one service.
func parseChecks(list []string, services map[string]uint16) (map[string]sidecar.Check, error) {
	checks := make(map[string]sidecar.Check)
	for _, text := range list {
		name, rest, named := strings.Cut(text, "=")
		if !named || !serviceName.MatchString(name) { // the query may have a "="
			if len(services) != 1 {
				return nil, fmt.Errorf("--service-check: %q: want one --service, or NAME=%[1]s", text)
			}
			name, rest = slices.Collect(maps.Keys(services))[0], text
		}
		if _, ok := services[name]; !ok {
			return nil, fmt.Errorf("--service-check: %q needs --service %s", text, name)
		}
		if _, twice := checks[name]; twice {
			return nil, fmt.Errorf("--service-check: service %s has two checks: give one", name)
		}
		check, err := sidecar.ParseCheck(rest)
		if err != nil {
			return nil, fmt.Errorf("--service-check: %q: %w", text, err)
		}
		checks[name] = check
	}
	return checks, nil
}

func (f *sidecarFlags) parseForwards() (all []types.ForwardRequest, err error) {
	for _, text := range f.forwards {
		reqs, err := cli.ParseForwards(types.ForwardRequest{Networks: f.forwardNetworks, AllUsers: f.allUsers}, strings.Fields(text))
		if err != nil {
			return nil, fmt.Errorf("--forward: %w", err)
		}
		all = append(all, reqs...)
	}
	if len(all) == 0 && len(f.forwardNetworks) > 0 {
		return nil, errors.New("--forward-network needs --forward")
	}
	return all, nil
}

// parseDrainTimeout returns the value for [sidecar.Options].
func parseDrainTimeout(text string) (time.Duration, error) {
	d, err := parseDrainTime("--drain-timeout", text)
	if err == nil && d == 0 && text != "" {
		return -1, nil
	}
	return d, err
}

func parseDrainTime(flag, text string) (time.Duration, error) {
	d, ok := cli.ParseDuration(text)
	if !ok || d < 0 || d > maxDrainTimeout {
		return 0, fmt.Errorf("%s: %q: want a time from 0s to 1h, such as 25s", flag, text)
	}
	return d, nil
}

// probesAddr reads PORT, :PORT or ADDR:PORT. It returns "" for an empty text.
func probesAddr(text string) (string, error) {
	if text == "" {
		return "", nil
	}
	host, port, err := net.SplitHostPort(text)
	if err != nil {
		host, port = "127.0.0.1", text
	}
	if _, err = cli.ParsePort(port); err == nil && host != "" {
		_, err = netip.ParseAddr(host)
	}
	if err != nil {
		return "", fmt.Errorf("--probes: %q: want ADDR:PORT, :PORT for all addresses, or a PORT of 127.0.0.1", text)
	}
	return net.JoinHostPort(host, port), nil
}
