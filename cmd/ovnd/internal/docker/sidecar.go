package docker

import (
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"
)

// sidecarImage is the image of services whose tasks are applications that already run.
// sidecarLabel, followed by the name of a service, is the engine label of their nodes.
const (
	sidecarImage = "ovnd/sidecar"
	sidecarLabel = "engine.labels.ovnd.service."
)

// addSidecar adds --sidecar to `service create`, for applications that already run.
func addSidecar(create *cobra.Command) {
	sidecar := create.Flags().Bool("sidecar", false, "Use running applications as the tasks: each node or guest that was started with \"up --service NAME\" adds one. Takes no IMAGE; the mode is global")
	args, run := create.Args, create.RunE
	create.Args = func(cmd *cobra.Command, given []string) error {
		if *sidecar && len(given) > 0 {
			return fmt.Errorf("--sidecar takes no image or command, because the applications already run: leave out %q", strings.Join(given, " "))
		}
		if *sidecar {
			return nil
		}
		return args(cmd, given)
	}
	create.RunE = func(cmd *cobra.Command, given []string) error {
		if *sidecar {
			if err := makeSidecar(cmd); err != nil {
				return err
			}
			given = []string{sidecarImage}
		}
		return run(cmd, given)
	}
}

// makeSidecar sets mode and placement constraint of a sidecar service.
func makeSidecar(cmd *cobra.Command) error {
	flags := cmd.Flags()
	name, err := flags.GetString("name")
	if err != nil {
		return err
	}
	if name == "" {
		return errors.New("--sidecar needs --name, the name that nodes give with \"up --service NAME\"")
	}
	if flags.Changed("mode") || flags.Changed("replicas") {
		return errors.New("--sidecar starts one task on each node that has the application: leave out --mode and --replicas")
	}
	if err := flags.Set("mode", "global"); err != nil {
		return err
	}
	return flags.Set("constraint", sidecarLabel+name+"==true")
}
