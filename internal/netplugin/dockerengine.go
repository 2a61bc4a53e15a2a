package netplugin

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/moby/moby/client"

	"github.com/ovnd/ovnd/internal/backoff"
)

// An engine is a client for the API of a dockerd.
type engine struct{ api *client.Client }

// engineTimeout is the time limit for one request.
const engineTimeout = 5 * time.Second

// openEngine returns a client for the dockerd with this process ID.
func openEngine(pid int) (*engine, error) {
	host, err := engineHost(pid)
	if err != nil {
		return nil, fmt.Errorf("find docker's socket: %w", err)
	}
	api, err := client.New(client.WithHost(host))
	if err != nil {
		return nil, err
	}
	return &engine{api}, nil
}

func (e *engine) close() { _ = e.api.Close() }

// engineHost returns the address of a dockerd's API from its command line or, as with
// dockerd-rootless.sh, its environment.
func engineHost(pid int) (string, error) {
	proc := filepath.Join("/proc", strconv.Itoa(pid))
	line, err := os.ReadFile(filepath.Join(proc, "cmdline"))
	if err != nil {
		return "", err
	}
	args := strings.Split(string(line), "\x00")
	for i, arg := range args {
		flag, value, given := strings.Cut(arg, "=")
		if flag != "-H" && flag != "--host" {
			continue
		}
		if !given && i+1 < len(args) {
			value = args[i+1]
		}
		if strings.HasPrefix(value, "unix://") {
			return value, nil
		}
	}
	environ, err := os.ReadFile(filepath.Join(proc, "environ"))
	if err != nil {
		return "", err
	}
	runtime, rootless := "", false
	for kv := range bytes.SplitSeq(environ, []byte{0}) {
		name, value, _ := strings.Cut(string(kv), "=")
		switch name {
		case "XDG_RUNTIME_DIR":
			runtime = value
		case "ROOTLESSKIT_STATE_DIR":
			rootless = true
		}
	}
	if rootless && runtime != "" {
		return "unix://" + runtime + "/docker.sock", nil
	}
	return "unix:///var/run/docker.sock", nil
}

// network returns the name of ovnd's network for one of Docker's.
func (e *engine) network(ctx context.Context, id string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, engineTimeout)
	defer cancel()
	n, err := e.api.NetworkInspect(ctx, id, client.NetworkInspectOptions{})
	if err != nil {
		return "", fmt.Errorf("ask docker for the network's name: %w", err)
	}
	if name := n.Network.Options[networkOption]; name != "" {
		return name, nil
	}
	return n.Network.Name, nil
}

// waitContainer waits until an endpoint's container runs, and returns its name and its
// aliases on that network.
func (e *engine) waitContainer(ctx context.Context, endpoint string) (name string, aliases []string, err error) {
	for pause := backoff.New(20*time.Millisecond, time.Second); ; {
		id, network, err := e.container(ctx, endpoint)
		if err != nil {
			return "", nil, err
		}
		if id != "" {
			c, err := e.api.ContainerInspect(ctx, id, client.ContainerInspectOptions{})
			if err != nil {
				return "", nil, err
			}
			if settings := c.Container.NetworkSettings.Networks[network]; settings != nil {
				aliases = settings.Aliases
			}
			return strings.TrimPrefix(c.Container.Name, "/"), aliases, nil
		}
		if !pause.Wait(ctx) {
			return "", nil, fmt.Errorf("its container did not start: %w", ctx.Err())
		}
	}
}

// container returns the container of an endpoint and the name of the network. They are
// empty if docker does not list the container yet.
func (e *engine) container(ctx context.Context, endpoint string) (id, network string, err error) {
	list, err := e.api.ContainerList(ctx, client.ContainerListOptions{})
	if err != nil {
		return "", "", err
	}
	for _, c := range list.Items {
		if c.NetworkSettings == nil {
			continue
		}
		for name, settings := range c.NetworkSettings.Networks {
			if settings != nil && settings.EndpointID == endpoint {
				return c.ID, name, nil
			}
		}
	}
	return "", "", nil
}
