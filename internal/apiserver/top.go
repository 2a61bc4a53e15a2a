package apiserver

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"os/user"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/events"
	"github.com/moby/moby/v2/daemon/server/httputils"
	"github.com/prometheus/procfs"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/text/printable"
)

// top lists a container's processes from /proc, in the format of ps(1).
func (a *containerAPI) top(_ context.Context, w http.ResponseWriter, r *http.Request, vars map[string]string) error {
	columns, err := parsePS(r.URL.Query().Get("ps_args"))
	if err != nil {
		return err
	}
	c, err := a.findRunning(vars["name"])
	if err != nil {
		return err
	}
	pids, err := a.backend.ContainerProcesses(c.ID)
	if err != nil {
		return err
	}
	fs, err := procfs.NewDefaultFS()
	if err != nil {
		return err
	}
	machine, err := fs.Stat()
	if err != nil {
		return err
	}
	booted, now := time.Unix(int64(machine.BootTime), 0), time.Now()
	resp := container.TopResponse{Titles: []string{}, Processes: [][]string{}}
	for _, col := range columns {
		resp.Titles = append(resp.Titles, col.title)
	}
	slices.Sort(pids)
	for _, pid := range pids {
		proc, err := fs.Proc(pid)
		if err != nil {
			continue // the process has ended
		}
		p, err := readProcess(proc, booted, now)
		if err != nil {
			continue
		}
		row := make([]string, 0, len(columns))
		for _, col := range columns {
			row = append(row, printable.Line(col.value(p)))
		}
		resp.Processes = append(resp.Processes, row)
	}
	a.events.Publish(model.ContainerEvent(c, events.ActionTop, nil))
	return httputils.WriteJSON(w, http.StatusOK, resp)
}

// A psColumn is one column of the list.
type psColumn struct {
	title string
	value func(psProcess) string
}

// psProcess describes a process.
type psProcess struct {
	pid, ppid int
	state     string
	user      string
	name      string // of the program, at most 15 bytes
	args      string
	tty       string
	cpu       time.Duration // user and system time
	started   time.Time
	age       time.Duration
	vsz, rss  int64 // KiB
	cpuShare  float64
	memShare  float64
}

var psColumns = map[string]psColumn{
	"user":    {"USER", func(p psProcess) string { return p.user }},
	"uid":     {"UID", func(p psProcess) string { return p.user }},
	"pid":     {"PID", func(p psProcess) string { return strconv.Itoa(p.pid) }},
	"ppid":    {"PPID", func(p psProcess) string { return strconv.Itoa(p.ppid) }},
	"c":       {"C", func(p psProcess) string { return strconv.Itoa(int(p.cpuShare)) }},
	"%cpu":    {"%CPU", func(p psProcess) string { return fmt.Sprintf("%.1f", p.cpuShare) }},
	"%mem":    {"%MEM", func(p psProcess) string { return fmt.Sprintf("%.1f", p.memShare) }},
	"vsz":     {"VSZ", func(p psProcess) string { return strconv.FormatInt(p.vsz, 10) }},
	"rss":     {"RSS", func(p psProcess) string { return strconv.FormatInt(p.rss, 10) }},
	"tty":     {"TTY", func(p psProcess) string { return p.tty }},
	"stat":    {"STAT", func(p psProcess) string { return p.state }},
	"stime":   {"STIME", psProcess.startText},
	"start":   {"START", psProcess.startText},
	"time":    {"TIME", func(p psProcess) string { return clock(p.cpu) }},
	"etime":   {"ELAPSED", func(p psProcess) string { return clock(p.age) }},
	"cmd":     {"CMD", func(p psProcess) string { return p.args }},
	"args":    {"COMMAND", func(p psProcess) string { return p.args }},
	"command": {"COMMAND", func(p psProcess) string { return p.args }},
	"comm":    {"COMMAND", func(p psProcess) string { return p.name }},
}

const (
	psFull = "uid,pid,ppid,c,stime,tty,time,cmd"
	psUser = "user,pid,%cpu,%mem,vsz,rss,tty,stat,start,time,command"
)

// parsePS reads the arguments that `docker top` passes to ps: -ef (the default), aux,
// and -o with a list of columns.
func parsePS(args string) ([]psColumn, error) {
	list, formatted := "", false
	for word := range strings.FieldsSeq(args) {
		switch {
		case formatted:
			list = strings.Trim(list+","+word, ",")
		case word == "-o" || word == "-eo" || word == "o":
			formatted = true
		case strings.HasPrefix(word, "-o"), strings.HasPrefix(word, "-eo"):
			_, list, _ = strings.Cut(word, "o")
			formatted = true
		case strings.Trim(word, "-aefluwxA") != "" || strings.LastIndexByte(word, '-') > 0:
			return nil, invalid("unsupported ps option %q: use -ef, aux or -o COLUMNS", word)
		case strings.Contains(word, "u"):
			list = psUser
		default:
			list = psFull
		}
	}
	if list == "" && !formatted {
		list = psFull
	}
	var columns []psColumn
	for name := range strings.SplitSeq(list, ",") {
		col, ok := psColumns[name]
		if !ok {
			return nil, invalid("unknown column %q: choose from %s", name, strings.Join(slices.Sorted(maps.Keys(psColumns)), ", "))
		}
		columns = append(columns, col)
	}
	return columns, nil
}

// startText returns the time of day when the process started, or the date if that was
// not today.
func (p psProcess) startText() string {
	if p.age < 24*time.Hour {
		return p.started.Format("15:04")
	}
	return p.started.Format("Jan02")
}

func clock(d time.Duration) string {
	s := int64(d / time.Second)
	return fmt.Sprintf("%02d:%02d:%02d", s/3600, s/60%60, s%60)
}

// ticks is USER_HZ, the unit of times in /proc. Linux reports 100 per second to
// programs on all machines.
const ticks = 100

// fromTicks converts a time of /proc.
func fromTicks(n uint64) time.Duration { return time.Duration(n) * time.Second / ticks }

// readProcess reads a process from /proc. booted is the time when the machine started.
func readProcess(proc procfs.Proc, booted, now time.Time) (psProcess, error) {
	stat, err := proc.Stat()
	if err != nil {
		return psProcess{}, err
	}
	p := psProcess{
		pid: stat.PID, ppid: stat.PPID, state: stat.State, name: stat.Comm, user: "?",
		tty: ttyName(int64(stat.TTY)), args: "[" + stat.Comm + "]",
		cpu: fromTicks(uint64(stat.UTime) + uint64(stat.STime)),
		vsz: int64(stat.VSize) >> 10, rss: int64(stat.ResidentMemory()) >> 10,
		started: booted.Add(fromTicks(stat.Starttime)),
	}
	p.age = max(0, now.Sub(p.started))
	if status, err := proc.NewStatus(); err == nil {
		p.user = userName(status.UIDs[1])
	}
	if line, err := proc.CmdLine(); err == nil && len(line) > 0 {
		p.args = strings.Join(line, " ")
	}
	if p.age > 0 {
		p.cpuShare = 100 * float64(p.cpu) / float64(p.age)
	}
	if total := memTotal(); total > 0 {
		p.memShare = 100 * float64(p.rss<<10) / float64(total)
	}
	return p, nil
}

// ttyName returns the name of a terminal from its device number. Only pseudo terminals
// have a name here.
func ttyName(dev int64) string {
	major, minor := dev>>8&0xfff, dev&0xff|dev>>12&0xfff00
	if major >= 136 && major <= 143 {
		return fmt.Sprintf("pts/%d", (major-136)<<8+minor)
	}
	return "?"
}

// userName returns the name of a user, or the ID of one without a name.
func userName(id uint64) string {
	uid := strconv.FormatUint(id, 10)
	if u, err := user.LookupId(uid); err == nil {
		return u.Username
	}
	return uid
}
