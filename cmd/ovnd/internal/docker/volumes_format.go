package docker

import (
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/docker/cli/cli/command/formatter"
	"github.com/docker/go-units"
	"github.com/fvbommel/sortorder"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/internal/text/printable"
)

const (
	// volumeTable begins with Docker's two columns, which scripts cut out.
	volumeTable = "table {{.Driver}}\t{{.Name}}\t{{.Node}}\t{{.Size}}\t{{.Users}}\t{{.LastUsed}}"
	// maxShownUsers limits the names in the column USERS.
	maxShownUsers = 3
	// notAvailable is Docker's text for a value that it lacks.
	notAvailable = "N/A"
)

var volumeHeaders = formatter.SubHeaderContext{
	"Name": "VOLUME NAME", "Driver": formatter.DriverHeader, "Scope": formatter.ScopeHeader, "Mountpoint": "MOUNTPOINT",
	"Labels": formatter.LabelsHeader, "Links": "LINKS", "Size": formatter.SizeHeader, "Node": "NODE", "Users": "USERS",
	"LastUsed": "LAST USED", "ID": "ID", "Group": "GROUP", "Availability": "AVAILABILITY", "Status": formatter.StatusHeader,
}

// writeVolumes prints volumes in any format of Docker's `volume ls`, with the further fields Node, Users and LastUsed.
func writeVolumes(out io.Writer, volumes []types.Volume, format string, quiet bool) error {
	if format == "" || format == formatter.TableFormatKey {
		if format = volumeTable; quiet {
			format = formatter.TableFormatKey
		}
	}
	slices.SortStableFunc(volumes, func(a, b types.Volume) int { return sortorder.NaturalCompare(a.Name, b.Name) })
	ctx := formatter.Context{Output: out, Format: formatter.NewVolumeFormat(format, quiet)}
	return ctx.Write(&volumeRow{Header: volumeHeaders}, func(write func(formatter.SubContext) error) error {
		for _, v := range volumes {
			if err := write(&volumeRow{v: v}); err != nil {
				return err
			}
		}
		return nil
	})
}

// A volumeRow has a method for each field of a format.
type volumeRow struct {
	formatter.HeaderContext
	v types.Volume
}

func (r *volumeRow) MarshalJSON() ([]byte, error) { return formatter.MarshalJSON(r) }

func (r *volumeRow) Name() string             { return r.v.Name }
func (r *volumeRow) Driver() string           { return r.v.Driver }
func (r *volumeRow) Scope() string            { return r.v.Scope }
func (r *volumeRow) Mountpoint() string       { return r.v.Mountpoint }
func (r *volumeRow) Label(name string) string { return r.v.Labels[name] }
func (r *volumeRow) Node() string             { return r.v.Node }
func (r *volumeRow) Links() string            { return strconv.Itoa(len(r.v.Containers) + len(r.v.Tasks)) }

// These fields are about Docker's volumes of CSI plugins.

func (*volumeRow) Group() string        { return notAvailable }
func (*volumeRow) Availability() string { return notAvailable }
func (*volumeRow) Status() string       { return notAvailable }

func (r *volumeRow) Labels() string {
	list := make([]string, 0, len(r.v.Labels))
	for _, key := range slices.Sorted(maps.Keys(r.v.Labels)) {
		list = append(list, key+"="+r.v.Labels[key])
	}
	return strings.Join(list, ",")
}

// Size has no value for a tmpfs or a directory of the machine, whose files are not the volume's.
func (r *volumeRow) Size() string {
	if r.v.Size < 0 || len(r.v.Options) > 0 {
		return notAvailable
	}
	return units.HumanSizeWithPrecision(float64(r.v.Size), 3)
}

// Users names tasks as SERVICE.SLOT. If nothing mounts the volume, it names the services that would.
func (r *volumeRow) Users() string {
	users := make([]string, 0, len(r.v.Tasks)+len(r.v.Containers))
	for _, task := range r.v.Tasks {
		slot, _, _ := strings.CutLast(task, ".")
		users = append(users, slot)
	}
	if users = append(slices.Compact(users), r.v.Containers...); len(users) > 0 || len(r.v.Services) == 0 {
		return printable.FirstNames(users, maxShownUsers)
	}
	return "(service " + printable.FirstNames(r.v.Services, maxShownUsers) + ")"
}

func (r *volumeRow) LastUsed() string {
	switch {
	case r.v.LastUsed.IsZero():
		return notAvailable
	case r.v.InUse:
		return "now"
	}
	return cli.Relative(r.v.LastUsed)
}
