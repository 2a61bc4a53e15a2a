package connect

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"

	"github.com/docker/cli/pkg/kvfile"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	ovnd "github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
)

// RunFlags are the flags of `run`.
type RunFlags struct {
	Name, IP string
	Aliases  []string
	Workdir  string
	Egress   EgressFlag

	networks networkFlag
	hostname string
	env      envFlag
	envFiles []string
	replace  string
}

// addDockerSwitches accepts the switches that scripts pass to `docker run`. ovnd always
// behaves that way: the command uses the caller's terminal, and nothing remains of it.
func addDockerSwitches(flags *pflag.FlagSet) {
	flags.BoolP("interactive", "i", true, "Keep standard input open (always on)")
	flags.BoolP("tty", "t", true, "Use the terminal (always on if there is one)")
	flags.Bool("rm", true, "Remove everything when the command ends (always on)")
	for _, name := range []string{"interactive", "tty", "rm"} {
		flags.Lookup(name).Hidden = true
	}
}

// A Starter runs a job. It returns the command's exit code or, with an error, Docker's code for the kind of failure.
type Starter func(ctx context.Context, c *cli.CLI, api *ovnd.Client, f *RunFlags, job *Job) (code int, err error)

// NewRunCommand returns `run`. Without sandboxes start is [RunWithProxy].
func NewRunCommand(c *cli.CLI, start Starter) *cobra.Command {
	var f RunFlags
	cmd := &cobra.Command{
		Use:   "run [OPTIONS] [--] COMMAND [ARG...]",
		Short: `Run a local program on networks ("docker run" is "container run")`,
		Long: `Run a program of this machine, as this user, on overlay networks. This is not
"docker run": use "ovnd container run" for an image. The command sees your
files and terminal, and receives your signals. "ovnd run" exits with the
command's status. The shell's proxy variables are removed, because those
proxies may be unreachable; -e HTTP_PROXY passes a variable on.

A guest uses all its networks unless --network is given. On macOS, on Windows
and on a guest without TUN devices the command is an ordinary process that gets
the variables of a proxy, as from "ovnd env". That proxy reaches the internet via
the shell's own proxy, if there is one.

With --replace the service's name, VIP and published ports lead to the command
until it ends, at the ports on which it listens. The tasks keep the other
ports. If the command listens on localhost only, the service has to declare the
port, or --replace has to name it. The command gets the service's environment
variables, except those that could run code on this machine. It gets no
secrets.

With --egress the command reaches only the listed hosts outside, and needs no
--network. The node and the sockets below /run are hidden from the command. A
list with port 22 keeps the SSH agent visible, and "audit" hides nothing. Each
denied host is printed once.`,
		Example: `  ovnd run --network my_net --name a -- sh
  ovnd run --network my_net --ip 10.10.0.7 -- iperf3 -s
  ovnd run --network name=front,alias=web --network back -- ./server
  ovnd run --replace web -- npm run dev
  ovnd run --replace api:8000 -- python manage.py runserver
  ovnd run --egress audit -- npm ci
  ovnd run --egress registry.npmjs.org,github.com:22 -- npm ci`,
		Args: cli.SomeArgs,
		RunE: func(cmd *cobra.Command, args []string) error {
			code, err := f.run(cmd.Context(), c, start, args)
			switch {
			case err != nil && code == cli.ExitOwnFailure:
				text := c.Explain(err)
				return cli.Exit(code, "ovnd: "+text+c.SuggestName(cmd.Context(), text)+"\n\nRun 'ovnd run --help' for more information")
			case err != nil:
				hint := ""
				if code == cli.ExitNotFound && cli.IsImageReference(args[0]) {
					hint = fmt.Sprintf("\nFor the container image %s: ovnd container run", args[0])
				}
				return cli.Exit(code, "ovnd: "+err.Error()+hint)
			case code != 0:
				return cli.Exit(code, "")
			}
			return nil
		},
	}
	flags := cmd.Flags()
	flags.SetInterspersed(false) // what follows the command is the command's
	f.AddNetworkFlags(c, cmd, "Assign a name")
	flags.VarP(&f.env, "env", "e", "Set environment variables")
	flags.StringSliceVar(&f.envFiles, "env-file", nil, "Read in a file of environment variables")
	flags.StringVarP(&f.hostname, "hostname", "h", "", "Host name")
	flags.StringVarP(&f.Workdir, "workdir", "w", "", "Working directory")
	flags.StringVar(&f.replace, "replace", "", "Take the place of a service, on its networks: SERVICE[:PORT[/udp],...]")
	_ = cmd.RegisterFlagCompletionFunc("replace", c.CompleteServices)
	f.Egress.Register(flags)
	addDockerSwitches(flags)
	return cmd
}

// AddNetworkFlags defines the flags that connect a process to networks.
func (f *RunFlags) AddNetworkFlags(c *cli.CLI, cmd *cobra.Command, nameUsage string) {
	flags := cmd.Flags()
	flags.Var(&f.networks, "network", "Connect to a network: its name, or name=NETWORK,alias=NAME,ip=ADDRESS; repeat for more")
	flags.StringVar(&f.Name, "name", "", nameUsage)
	flags.StringSliceVar(&f.Aliases, "network-alias", nil, "Add a name on the first network")
	flags.StringVar(&f.IP, "ip", "", "Address on the first network (e.g., 172.30.100.104)")
	// Completion offers names, not the long form.
	_ = cmd.RegisterFlagCompletionFunc("network", c.CompleteNetworks)
}

// A Job is a command with its networks and environment.
type Job struct {
	Args       []string
	Attach     types.AttachRequest  // without networks if the user has named none
	Replace    types.ReplaceRequest // without a service if none is replaced
	ServiceEnv []string             // of the replaced service
	Env        []string             // of the flags
	Unlisted   []string             // the entries that its --egress has lacked, once it has run
}

// run runs args on the networks. Its results are those of a [Starter].
func (f *RunFlags) run(ctx context.Context, c *cli.CLI, start Starter, args []string) (code int, err error) {
	if err := c.NeedLocal("run"); err != nil {
		return cli.ExitOwnFailure, err
	}
	job := &Job{Args: args}
	job.Attach, err = f.Request()
	if err != nil && !errors.Is(err, ErrNoNetwork) {
		return cli.ExitOwnFailure, err
	}
	if job.Env, err = f.environment(); err != nil {
		return cli.ExitOwnFailure, err
	}
	api, err := c.API()
	if err != nil {
		return cli.ExitOwnFailure, err
	}
	defer api.Close()
	if f.replace != "" {
		if err := f.lookUpService(ctx, c, api, job); err != nil {
			return cli.ExitOwnFailure, err
		}
	}
	return start(ctx, c, api, f, job)
}

// lookUpService adds the service of --replace to a job, with its networks and variables.
func (f *RunFlags) lookUpService(ctx context.Context, c *cli.CLI, api *ovnd.Client, job *Job) (err error) {
	if job.Replace, err = parseReplace(f.replace); err != nil {
		return err
	}
	service, err := api.Replaceable(ctx, job.Replace.Service)
	if err != nil {
		return err
	}
	job.Replace.Service, job.Attach.Replace = service.Service, service.Service
	var left []string
	job.ServiceEnv, left = harmlessEnv(service.Env)
	if len(left) > 0 {
		fmt.Fprintf(c.Err, "ovnd: leaving out the service's %q: such variables choose the code, files or proxies of this machine's programs. -e NAME=VALUE sets one.\n", left)
	}
	if len(job.Attach.Networks) > 0 {
		return nil
	}
	return f.Connect(&job.Attach, service.Networks)
}

// parseReplace reads SERVICE[:PORT[/PROTOCOL],...].
func parseReplace(text string) (req types.ReplaceRequest, err error) {
	service, ports, hasPorts := strings.Cut(text, ":")
	req.Service = service
	if !hasPorts {
		return req, nil
	}
	for port := range strings.SplitSeq(ports, ",") {
		number, protocol := cli.SplitProtocol(port)
		protocol = cmp.Or(protocol, "tcp")
		knownProtocol := protocol == "tcp" || protocol == "udp"
		if _, err := cli.ParsePort(number); err != nil || !knownProtocol {
			return req, fmt.Errorf("--replace %s: want SERVICE, or SERVICE:PORT followed by /udp for UDP", text)
		}
		req.Ports = strings.TrimPrefix(req.Ports+","+number+"/"+protocol, ",")
	}
	return req, nil
}

// ErrNoNetwork reports a request without networks.
var ErrNoNetwork = errors.New("run requires --network NAME (\"ovnd network ls\" lists them)")

// Request returns what the flags ask of the node.
func (f *RunFlags) Request() (types.AttachRequest, error) {
	req := types.AttachRequest{Name: f.Name, Hostname: f.hostname, Egress: f.Egress.text}
	req.Networks = slices.Clone(f.networks)
	err := f.Connect(&req, nil)
	return req, err
}

// Connect adds networks to a request, and applies the flags for its first network.
func (f *RunFlags) Connect(req *types.AttachRequest, networks []string) error {
	for _, name := range networks {
		req.Networks = append(req.Networks, types.AttachNetwork{Target: name})
	}
	if len(req.Networks) == 0 {
		return ErrNoNetwork
	}
	first := &req.Networks[0]
	if f.IP != "" {
		if first.IP.IsValid() {
			return errors.New("conflicting options: cannot specify both --ip and per-network IPv4 address")
		}
		addr, err := netip.ParseAddr(f.IP)
		if err != nil {
			return fmt.Errorf("--ip: %q is not an IP address", f.IP)
		}
		first.IP = addr
	}
	if len(f.Aliases) > 0 {
		if len(first.Aliases) > 0 {
			return errors.New("conflicting options: cannot specify both --network-alias and per-network alias")
		}
		first.Aliases = f.Aliases
	}
	return nil
}

// environment returns the variables of the files, then those of the flags, which take
// precedence. A name without a value takes the caller's value, if there is one.
func (f *RunFlags) environment() ([]string, error) {
	var env []string
	for _, file := range f.envFiles {
		variables, err := kvfile.Parse(file, os.LookupEnv)
		if err != nil {
			return nil, fmt.Errorf("--env-file: %w", err)
		}
		env = append(env, variables...)
	}
	return append(env, f.env...), nil
}
