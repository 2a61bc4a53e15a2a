package docker

import (
	"context"
	"path/filepath"
	"runtime"
	"slices"
	"strings"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/distribution/reference"
	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/client"
	"github.com/spf13/cobra"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
)

// hostImage is the image of a service that runs a program whose name is no valid image
// reference. The program is the first argument then.
const hostImage = "host"

// An apiClient is Docker's client with ovnd's changes. It accepts
// paths as images, and prints the node's warnings. It serves one command.
type apiClient struct {
	client.APIClient
	cli    *cli.CLI
	cmd    *cobra.Command // nil during shell completion
	listed []string       // IDs of the services in the last list
}

// NetworkCreate implements client.NetworkAPIClient. Docker's command ignores warnings.
func (s *apiClient) NetworkCreate(ctx context.Context, name string, o client.NetworkCreateOptions) (client.NetworkCreateResult, error) {
	res, err := s.APIClient.NetworkCreate(ctx, name, o)
	s.cli.Warn(res.Warning)
	return res, err
}

// SwarmInit implements client.SwarmManagementAPIClient.
func (s *apiClient) SwarmInit(ctx context.Context, o client.SwarmInitOptions) (client.SwarmInitResult, error) {
	o.ListenAddr = s.listenAddr(o.ListenAddr)
	return s.APIClient.SwarmInit(ctx, o)
}

// SwarmJoin implements client.SwarmManagementAPIClient.
func (s *apiClient) SwarmJoin(ctx context.Context, o client.SwarmJoinOptions) (res client.SwarmJoinResult, err error) {
	o.ListenAddr = s.listenAddr(o.ListenAddr)
	err = s.cli.WhileJoining(ctx, o.RemoteAddrs[0], func() error {
		res, err = s.APIClient.SwarmJoin(ctx, o)
		return err
	})
	if err == nil {
		host, _ := s.cli.APIHost() // the client was made from it
		s.cli.TellHealth(ctx, host)
	}
	return res, err
}

// cli.ListenAddr replaces Docker's default, all addresses of the machine, by ovnd's, the
// advertised address.
func (s *apiClient) listenAddr(addr string) string {
	if s.cmd.Flags().Changed("listen-addr") {
		return addr
	}
	return ""
}

// ServiceCreate implements client.ServiceAPIClient.
func (s *apiClient) ServiceCreate(ctx context.Context, o client.ServiceCreateOptions) (client.ServiceCreateResult, error) {
	if spec := o.Spec.TaskTemplate.ContainerSpec; spec != nil {
		programImage(spec, nil)
		if o.EncodedRegistryAuth == "" {
			spec.Image = s.pullAsCaller(ctx, spec.Image)
		}
	}
	return s.APIClient.ServiceCreate(ctx, o)
}

// ServerVersion implements client.APIClient. The guests of macOS and Windows lack that call.
func (s *apiClient) ServerVersion(ctx context.Context, o client.ServerVersionOptions) (client.ServerVersionResult, error) {
	res, err := s.APIClient.ServerVersion(ctx, o)
	if !cerrdefs.IsNotImplemented(err) {
		return res, err
	}
	host, _ := s.cli.APIHost() // the client was made from it
	status, err := cli.Status(ctx, host)
	res = client.ServerVersionResult{Version: status.Version, Os: runtime.GOOS, Arch: runtime.GOARCH}
	res.Platform.Name = guestPlatform
	return res, err
}

// ServiceList implements client.ServiceAPIClient.
func (s *apiClient) ServiceList(ctx context.Context, o client.ServiceListOptions) (client.ServiceListResult, error) {
	res, err := s.APIClient.ServiceList(ctx, o)
	s.listed = nil
	if err == nil && o.Status {
		s.countInstances(ctx, res.Items)
	}
	for _, service := range res.Items {
		s.listed = append(s.listed, service.ID)
	}
	return res, err
}

// ServiceUpdate implements client.ServiceAPIClient.
func (s *apiClient) ServiceUpdate(ctx context.Context, id string, o client.ServiceUpdateOptions) (client.ServiceUpdateResult, error) {
	if spec := o.Spec.TaskTemplate.ContainerSpec; spec != nil && !cli.IsImageReference(spec.Image) {
		old, err := s.ServiceInspect(ctx, id, client.ServiceInspectOptions{})
		if err != nil {
			return client.ServiceUpdateResult{}, err
		}
		programImage(spec, old.Service.Spec.TaskTemplate.ContainerSpec)
	}
	if spec := o.Spec.TaskTemplate.ContainerSpec; spec != nil && o.EncodedRegistryAuth == "" && s.cmd.Flags().Changed("image") {
		spec.Image = s.pullAsCaller(ctx, spec.Image)
	}
	return s.APIClient.ServiceUpdate(ctx, id, o)
}

// TaskList implements client.TaskAPIClient.
func (s *apiClient) TaskList(ctx context.Context, o client.TaskListOptions) (client.TaskListResult, error) {
	res, err := s.APIClient.TaskList(ctx, o)
	if err != nil {
		return res, err
	}
	showActivities(res.Items)
	res.Items = s.addInstances(ctx, res.Items, o.Filters)
	return res, nil
}

// showActivities shows what tasks wait for, such as "downloading: 40 of 140 MB", in place of an
// error: Docker's tables leave out the status message.
func showActivities(tasks []swarm.Task) {
	for i, t := range tasks {
		if s := t.Status; s.State == swarm.TaskStatePreparing && s.Err == "" && s.Message != string(s.State) {
			tasks[i].Status.Err = s.Message
		}
	}
}

// programImage rewrites a spec whose image is no valid reference, such as a path: the
// image becomes `host`, and the path its command. A relative path becomes absolute,
// because tasks start in another directory. If the old spec also has the image `host` and
// its arguments were kept, the new program replaces the old one in them.
func programImage(spec, old *swarm.ContainerSpec) {
	if spec.Image == "" || cli.IsImageReference(spec.Image) {
		return
	}
	program := spec.Image
	if strings.HasPrefix(program, ".") {
		if abs, err := filepath.Abs(program); err == nil {
			program = abs
		}
	}
	spec.Image = hostImage
	if len(spec.Command) > 0 {
		return // --entrypoint names the program
	}
	args := spec.Args
	if old != nil && isHostImage(old.Image) && len(args) > 0 && slices.Equal(args, old.Args) {
		args = args[1:]
	}
	spec.Args = append([]string{program}, args...)
}

func isHostImage(image string) bool {
	ref, err := reference.ParseNormalizedNamed(image)
	return err == nil && reference.FamiliarName(ref) == hostImage
}
