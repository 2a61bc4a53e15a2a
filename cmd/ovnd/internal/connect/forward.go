package connect

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	ovnd "github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/internal/guest/sidecar"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// NewForwardCommand returns `forward`.
func NewForwardCommand(c *cli.CLI) *cobra.Command {
	var shared types.ForwardRequest
	cmd := &cobra.Command{
		Use:   "forward [OPTIONS] [LOCAL] NAME[:PORT[/udp]]...",
		Short: "Forward local ports to addresses on a network",
		Long: `Listen on LOCAL and forward connections to NAME:PORT on a network, until you
interrupt it. LOCAL is a port of localhost (127.0.0.1 and ::1), ADDR:PORT or the
path of a unix socket. Only programs of this user can connect.

Without LOCAL it listens on PORT. If that fails, it uses PORT + 8000 for a port
below 1024, and any free port otherwise. Without PORT it forwards all ports
that the service NAME declares.`,
		Example: `  ovnd forward 5432 db:5432
  ovnd forward db:5432 cache:6379 8080 web:80 5353 dns:53/udp
  ovnd forward web
  ovnd forward --network my_net ./db.sock tasks.db:5432`,
		Args:              cli.SomeArgs,
		ValidArgsFunction: c.CompleteReachable,
		RunE: func(cmd *cobra.Command, args []string) error {
			reqs, err := cli.ParseForwards(shared, args)
			if err != nil {
				return err
			}
			return keepSessions(c, cmd, func(ctx context.Context, api *ovnd.Client) ([]*ovnd.Session, error) {
				if len(args) == 2 && len(reqs) == 2 && namesThisMachine(ctx, api, reqs[0], reqs[1]) {
					reqs = reqs[1:]
					reqs[0].Listen = args[0]
				}
				return openForwards(ctx, c, api, reqs)
			})
		},
	}
	addProxyNetworks(c, cmd, &shared.Networks)
	addAllUsers(cmd.Flags(), &shared.AllUsers)
	return cmd
}

// lookupTimeout limits the lookup of a name that may be this machine's.
const lookupTimeout = time.Second

// namesThisMachine reports whether `forward HOST:PORT NAME:PORT` is one forward that listens on HOST,
// rather than two: HOST resolves to an address of this machine, and is no other service.
func namesThisMachine(ctx context.Context, api *ovnd.Client, first, second types.ForwardRequest) bool {
	host, _, err := net.SplitHostPort(first.Target)
	name, _, wrong := net.SplitHostPort(second.Target)
	if err != nil || wrong != nil || first.Protocol != "" {
		return false
	}
	services, _ := api.Services(ctx, first.Networks) // the forward reports an error
	if host != name && slices.Contains(cli.ServiceNames(services), host) {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	ln, err := new(net.ListenConfig).Listen(ctx, "tcp", net.JoinHostPort(host, "0"))
	if err == nil {
		_ = ln.Close() // it has accepted nothing
	}
	return err == nil
}

// openForwards opens all forwards, and prints them if that succeeds.
func openForwards(ctx context.Context, c *cli.CLI, api *ovnd.Client, reqs []types.ForwardRequest) (opened []*ovnd.Session, err error) {
	var lines []string
	if i := slices.IndexFunc(reqs, func(r types.ForwardRequest) bool { return !filepath.IsAbs(r.Listen) }); i >= 0 {
		tellUserCheck(c, reqs[i].Listen, reqs[i].AllUsers)
	}
	for _, given := range reqs {
		ports, err := declaredPorts(ctx, c, api, given)
		if err != nil {
			return opened, err
		}
		for _, req := range ports {
			s, err := openForward(ctx, c, api, req)
			if err != nil {
				return opened, err
			}
			opened = append(opened, s)
			if req.Protocol == "udp" {
				req.Target += "/udp"
			}
			lines = append(lines, fmt.Sprintf("%s leads to %s %s.", s.Listen, req.Target, whereTo(s)))
		}
	}
	fmt.Fprintln(c.Out, strings.Join(lines, "\n"), "Press Ctrl-C to stop.")
	return opened, nil
}

// declaredPorts returns a request for each port of a service, or req itself if it names a port.
func declaredPorts(ctx context.Context, c *cli.CLI, api *ovnd.Client, req types.ForwardRequest) (reqs []types.ForwardRequest, err error) {
	name := req.Target
	if !sidecar.IsWholeService(req) {
		return []types.ForwardRequest{req}, nil
	}
	services, err := api.Services(ctx, req.Networks)
	if err != nil {
		return nil, err
	}
	i, err := sidecar.FindService(services, name)
	if err != nil {
		return nil, err
	}
	if i < 0 {
		return nil, fmt.Errorf("%s is not a service on the networks: if it is a task or host, add the port, as in %[1]s:PORT%s", name, cli.Suggest(name, "", cli.ServiceNames(services)))
	}
	warnOfNamesakes(c, name, services[i], services)
	return sidecar.DeclaredPorts(req, services[i])
}

// warnOfNamesakes prints a warning if name means another service than chosen on another network.
func warnOfNamesakes(c *cli.CLI, name string, chosen types.ReachableService, all []types.ReachableService) {
	var others []string
	for _, s := range all {
		if sidecar.HasName(s, name) && s.Name != chosen.Name && s.Network != chosen.Network {
			others = append(others, s.Network)
		}
	}
	if len(others) > 0 {
		fmt.Fprintln(c.Err, "WARNING:", directory.AmbiguityWarning(name, chosen.Network, slices.Compact(others)))
	}
}

// whereTo says where the target of a forward is.
func whereTo(s *ovnd.Session) string {
	if s.Outside {
		return "from this machine, outside of the networks"
	}
	return "on " + strings.Join(s.Networks, ", ")
}

// Ports below firstUserPort may need root. Adding userPortOffset turns 80 into 8080, and 443 into 8443.
const (
	firstUserPort  = 1024
	userPortOffset = 8000
)

// openForward opens one forward. Without a local address it takes the target's port if possible.
func openForward(ctx context.Context, c *cli.CLI, api *ovnd.Client, req types.ForwardRequest) (*ovnd.Session, error) {
	if req.Listen != "" {
		return api.OpenForward(ctx, req)
	}
	_, text, _ := net.SplitHostPort(req.Target) // cli.ParseTarget has checked it
	port, _ := strconv.Atoi(text)
	ports := []int{port, 0}
	if port < firstUserPort {
		ports = []int{port, port + userPortOffset, 0}
	}
	var first error
	for _, p := range ports {
		req.Listen = "localhost:" + strconv.Itoa(p)
		s, err := api.OpenForward(ctx, req)
		if err != nil {
			first = cmp.Or(first, err)
			continue
		}
		if p == 0 {
			fmt.Fprintf(c.Err, "WARNING: %s gets a free local port instead of %d: %s\n", req.Target, port, cli.WithoutDaemon(first))
		}
		return s, nil
	}
	return nil, first
}
