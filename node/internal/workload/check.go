package workload

import (
	"errors"
	"fmt"
	"os"
	"os/user"
	"strconv"
	"strings"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/proc/allowance"
	"github.com/ovnd/ovnd/internal/sandbox"
	"github.com/ovnd/ovnd/node/config"
	"github.com/ovnd/ovnd/node/internal/images"
)

// checkRequest returns an error if this node cannot run a task.
func (r *Runner) checkRequest(req *Request) error {
	if req.runsImage() {
		if err := r.checkContainers(req.Container == nil); err != nil {
			return cerrdefs.ErrUnavailable.WithMessage(err.Error())
		}
		return nil
	}
	if err := r.cfg.Images.CheckProgram(req.Spec.Image); err != nil {
		return err
	}
	if _, _, err := r.program(req.Spec); err != nil {
		return err
	}
	if err := r.checkOptions(req.Spec); err != nil || req.Spec.Command != model.ImageSidecar {
		return err
	}
	return r.checkSidecar(req.Spec)
}

// CheckNew returns everything that keeps this node, the only one for a new service, from
// running its tasks.
func (r *Runner) CheckNew(spec *model.Task) error {
	err := errors.Join(r.checkOptions(spec), r.checkEgress(&Request{Spec: spec}))
	if !images.RunsImage(spec) {
		_, _, missing := r.program(spec)
		err = errors.Join(missing, err)
	}
	if reason, bare := r.withoutSandbox(&Request{Spec: spec}); bare {
		err = errors.Join(err, checkWithoutTUN(spec, reason))
	}
	return err
}

// checkOptions returns everything that keeps this node from running a task, a missing
// program aside.
func (r *Runner) checkOptions(spec *model.Task) error {
	errs := []error{sandbox.CheckUlimits(taskUlimits(spec))}
	if images.RunsImage(spec) { // an image has its own users and directories
		errs = append(errs, r.checkContainers(true))
	} else {
		errs = append(errs, checkUser(spec.User), r.checkDir(spec))
	}
	for _, m := range spec.Mounts {
		if m.Type != model.MountBind || images.IsDockerPath(m.Source) {
			continue
		}
		if _, err := os.Stat(m.Source); err != nil {
			errs = append(errs, fmt.Errorf("invalid mount config for type \"bind\": bind source path does not exist: %s", m.Source))
		}
	}
	return errors.Join(errs...)
}

// checkDir returns an error if the working directory of a task exists neither on this
// node nor below one of its mounts.
func (r *Runner) checkDir(task *model.Task) error {
	if task.Dir == "" {
		return nil
	}
	for _, m := range task.Mounts {
		if strings.HasPrefix(task.Dir+"/", strings.TrimSuffix(m.Target, "/")+"/") {
			return nil // its source may have it
		}
	}
	for _, f := range task.Files {
		if strings.HasPrefix(f.Target, strings.TrimSuffix(task.Dir, "/")+"/") {
			return nil // created for the file
		}
	}
	if info, err := os.Stat(task.Dir); err != nil || !info.IsDir() {
		return fmt.Errorf("--workdir %s: node %s has no such directory", task.Dir, r.cfg.Node.Hostname)
	}
	return nil
}

// checkProgram returns an error if this node does not have the program.
func (r *Runner) checkProgram(name string) error {
	if strings.Contains(name, "/") {
		if st, err := os.Stat(name); err != nil || st.IsDir() || st.Mode()&0o111 == 0 {
			return fmt.Errorf("node %s has no program %s: install it there, or constrain the service to nodes that have it", r.cfg.Node.Hostname, name)
		}
		return nil
	}
	if images.OnPath(name) {
		return nil
	}
	return fmt.Errorf("No such image: %s, and node %s has no program %q on its PATH. For the image: ovnd image pull %s, then create the service again. For the program: install it there, or constrain the service to nodes that have it, Docker's with engine.labels.ovnd!=true", name, r.cfg.Node.Hostname, name, name) //nolint:staticcheck // Docker's words
}

// checkContainers returns an error if this node cannot run container images, for a service or for its own user.
func (r *Runner) checkContainers(forService bool) error {
	reason := r.cfg.TUN.NoContainers
	if forService && r.cfg.Node.SharedPIDs.RefusesTasks(r.cfg.TUN.SharedPIDs) {
		reason = allowance.NeedsConsent
	}
	if reason == "" {
		return nil
	}
	if forService && !r.cfg.Node.Test.Active() {
		reason += ". To use other nodes: --constraint engine.labels." + config.LabelContainers + "==true"
	}
	return fmt.Errorf("node %s cannot run container images: %s", r.cfg.Node.Hostname, reason)
}

// checkUser returns an error if a task wants another user than the node's.
func checkUser(name string) error {
	if name == "" {
		return nil
	}
	name, _, _ = strings.Cut(name, ":")
	uid := strconv.Itoa(os.Geteuid())
	if name == uid {
		return nil
	}
	if u, err := user.Lookup(name); err == nil && u.Uid == uid {
		return nil
	}
	return fmt.Errorf("--user %s: this node runs tasks as its own user, uid %s: leave the option out", name, uid)
}
