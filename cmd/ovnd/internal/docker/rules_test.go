package docker

import (
	"strings"
	"testing"

	"github.com/docker/cli/opts"
	"github.com/moby/moby/api/types/swarm"
	"github.com/spf13/cobra"

	"github.com/ovnd/ovnd/internal/policy"
)

func serviceWith(name string, labels map[string]string) *swarm.Service {
	labels[policy.LabelStack] = "shop"
	return &swarm.Service{Spec: swarm.ServiceSpec{Annotations: swarm.Annotations{Name: name, Labels: labels}}}
}

func TestPrintRules(t *testing.T) {
	db := serviceWith("shop_db", map[string]string{"ovnd.allow.5432": "invite:dba api", "ovnd.allow.53/udp": "", "ovnd.allow.all": "nodes,10.0.1.0/28"})
	for service, want := range map[*swarm.Service]string{
		serviceWith("shop_api", map[string]string{}): "",
		db: `Rules:
 All ports:    from 10.0.1.0/28, nodes
 Port 53/udp:  from nobody
 Port 5432:    from api, invite:dba
 All else is refused, except for the service's own tasks.
`,
	} {
		var out strings.Builder
		if err := printRules(&out, service); err != nil || out.String() != want {
			t.Errorf("%s: %v\n%s\nwant\n%s", service.Spec.Name, err, &out, want)
		}
	}
}

func TestRepeatedLabelIsRefused(t *testing.T) {
	for second, refused := range map[string]bool{"ovnd.allow.80=web": true, "ovnd.allow.80=api": false, "ovnd.allow.81=web": false} {
		cmd, labels := new(cobra.Command), opts.NewListOpts(nil)
		cmd.Flags().Var(&labels, "label-add", "")
		if err := cmd.ParseFlags([]string{"--label-add", "ovnd.allow.80=api", "--label-add", second}); err != nil {
			t.Fatal(err)
		}
		if err := refuseRepeatedLabels(cmd, nil); (err != nil) != refused {
			t.Errorf("%s: %v", second, err)
		}
	}
}
