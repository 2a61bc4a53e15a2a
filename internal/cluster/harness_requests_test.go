package cluster

import (
	"context"
	"encoding/json"
	"os"
	"runtime/pprof"
	"strings"
	"time"

	"github.com/moby/moby/api/types/network"
	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/v2/daemon/server/backend"
	"github.com/moby/moby/v2/daemon/server/swarmbackend"

	"github.com/ovnd/ovnd/internal/cluster/swarmkithooks"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// A request tells a child to do Op.
type request struct {
	ID        int
	Op        string
	Container string
	Target    string
	Addrs     []string
	Timeout   time.Duration
	Force     bool
	Create    network.CreateRequest
	Init      swarm.InitRequest
	Join      swarm.JoinRequest
	Role      swarm.NodeRole
	Rotate    bool

	Service    swarm.ServiceSpec
	Data       string
	Templating *swarm.Driver
	Logs       backend.ContainerLogsOptions
}

func serveChild(ctx context.Context, c *Cluster, write func(int, string, error, any)) {
	dec := json.NewDecoder(os.Stdin)
	for {
		var req request
		if err := dec.Decode(&req); err != nil {
			return
		}
		go func() {
			data, err := req.do(ctx, c)
			write(req.ID, "", err, data)
		}()
	}
}

func (req *request) do(ctx context.Context, c *Cluster) (any, error) {
	if req.Timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, req.Timeout)
		defer cancel()
	}
	switch req.Op {
	case "attach":
		return c.AttachNetwork(ctx, req.Container, req.Target, req.Addrs)
	case "detach":
		return nil, c.DetachNetwork(ctx, req.Target)
	case "attachments":
		return c.Attachments(), nil
	case "create":
		id, warning, err := c.CreateNetwork(ctx, req.Create)
		return []string{id, warning}, err
	case "network":
		return c.GetNetwork(ctx, req.Target)
	case "networks":
		return c.GetNetworks(ctx)
	case "rm":
		return nil, c.RemoveNetwork(ctx, req.Target)
	case "node":
		return c.GetNode(req.Target)
	case "nodes":
		return c.GetNodes(swarmbackend.NodeListOptions{})
	case "rmnode":
		return nil, c.RemoveNode(req.Target, req.Force)
	case "role":
		n, err := c.GetNode(req.Target)
		if err != nil {
			return nil, err
		}
		n.Spec.Role = req.Role
		return nil, c.UpdateNode(n.ID, n.Version.Index, n.Spec)
	case "swarm":
		return c.Inspect()
	case "rotate":
		sw, err := c.Inspect()
		if err != nil {
			return nil, err
		}
		return nil, c.Update(sw.Version.Index, sw.Spec, swarmbackend.UpdateFlags{RotateWorkerToken: true})
	case "rotate-root":
		sw, err := c.Inspect()
		if err != nil {
			return nil, err
		}
		sw.Spec.CAConfig.ForceRotate++
		return nil, c.Update(sw.Version.Index, sw.Spec, swarmbackend.UpdateFlags{})
	case "credentials":
		cred, err := c.Credentials()
		if err != nil {
			return nil, err
		}
		return testify(cred), nil
	case "autolock":
		sw, err := c.Inspect()
		if err != nil {
			return nil, err
		}
		sw.Spec.EncryptionConfig.AutoLockManagers = req.Data != "off"
		return nil, c.Update(sw.Version.Index, sw.Spec, swarmbackend.UpdateFlags{})
	case "goroutines":
		var stacks strings.Builder
		err := pprof.Lookup("goroutine").WriteTo(&stacks, 1)
		return stacks.String(), err
	case "has leader":
		return c.HasLeader(), nil
	case "prevote":
		return usesPreVote(c)
	case "handover":
		return c.HandOver(ctx)
	case "backup":
		return c.Backup()
	case "unlockkey":
		return c.GetUnlockKey()
	case "unlock":
		return nil, c.UnlockSwarm(swarm.UnlockRequest{UnlockKey: req.Target})
	case "info":
		return c.Info(ctx), nil
	case "manager-error":
		return nil, c.ManagerError()
	case "status":
		return c.Status(), nil
	case "init":
		return c.Init(req.Init)
	case "join":
		return nil, c.Join(req.Join)
	case "leave":
		return nil, c.Leave(ctx, req.Force)
	}
	return req.doService(ctx, c)
}

// usesPreVote answers the request "prevote" in a child.
func usesPreVote(c *Cluster) (uses bool, err error) {
	r, _ := c.current()
	if m := r.snapshot().raft; m != nil {
		err = swarmkithooks.WithPreVote(m.node, func(enabled *bool) { uses = *enabled })
	}
	return uses, err
}

// awaitPreVote waits until the node's running manager has PreVote.
func (c *child) awaitPreVote() {
	c.t.Helper()
	eventually.True(c.t, c.name+" uses PreVote", func() (uses bool) {
		c.must(request{Op: "prevote"}, &uses)
		return uses
	})
}

// Attachments returns the attachments of this node.
func (a *attachments) Attachments() []model.Attachment { return a.list() }
