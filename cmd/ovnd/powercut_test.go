//go:build linux

package main

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/background"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/startup"
	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestPowerCuts runs random commands on a manager, a worker and a guest, cuts their power at a random moment, boots, and
// compares with a model. What was acknowledged has to be there, and the interrupted command has to be complete or
// absent. OVND_SEED chooses other commands and moments. The searches of powercut_swarm_test.go have fewer kinds of commands.
func TestPowerCuts(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	cuts := cutsOfDisk
	if tier.Soaking() {
		cuts = 150
	}
	seed, err := strconv.ParseUint(cmp.Or(os.Getenv("OVND_SEED"), "1"), 10, 64)
	noError(t, err)
	for i, kind := range []string{"ext4", "xfs"} {
		t.Run(kind, func(t *testing.T) {
			onDiskMachine(t, kind, func(m *diskMachine) {
				images := newTestImages(m.t)
				s := &cutSearch{
					diskMachine: m, rand: rand.New(rand.NewPCG(seed, uint64(i))), took: map[string]time.Duration{},
					base: m.file("base.tar", images.base), app: m.file("app.tar", images.app), appName: images.ref,
				}
				for cut := range cuts {
					s.round(cut)
				}
			})
		})
		searchSwarm(t, kind, rand.NewPCG(seed, uint64(i)))
	}
}

// cutsOfDisk is the number of cuts after which the machine gets a new disk, so that first starts are cut too.
const cutsOfDisk = 10

// facts maps things such as "volume x3" to their states. An absent thing has none, or the empty one.
type facts map[string]string

// A step is a command with the facts that it changes.
type step struct {
	node, line string
	script     string // its last argument, if any
	changes    facts
	halfway    facts // the states in between, if it is several requests

	await   func() error // waits for a change that has no command; then line only describes it
	moments []string     // patterns of files in the home, whose changes are good moments for a cut
}

type cutSearch struct {
	*diskMachine
	rand               *rand.Rand
	base, app, appName string
	model              facts
	names              int
	took               map[string]time.Duration // by the first words of a command

	only   []func(name string) step // the makers of all steps, taken in turn for the cuts; nil: the usual ones
	keys   map[string]string        // the last unlock keys that the user has seen, of "manager" and "restored"
	output func() string            // waits a moment for the last command, and returns what it has printed

	asksForKey bool // a change of the unlock key was interrupted
}

func (s *cutSearch) round(cut int) {
	if cut%cutsOfDisk == 0 {
		s.powerOff()
		s.format()
		s.model, s.keys = facts{}, map[string]string{}
	} else {
		for range 1 + s.rand.IntN(6) {
			s.run(s.choose(), nil)
		}
	}
	last := s.choose()
	var moment <-chan time.Time
	if s.rand.IntN(3) > 0 { // otherwise right after its acknowledgement
		moment = time.After(time.Duration((0.3 + 0.7*s.rand.Float64()) * float64(cmp.Or(s.took[last.kind()], 300*time.Millisecond))))
	}
	s.cutAndCompare(cut, last, s.run(last, moment), s.rand.IntN(2) == 0)
}

// cutAndCompare cuts the power now, during or after a step.
func (s *cutSearch) cutAndCompare(cut int, last step, isDone, commitsJournal bool) {
	if commitsJournal {
		s.commitJournal()
	}
	s.control(fsShutdown)
	s.t.Logf("cut %d; the command was acknowledged: %v", cut+1, isDone)
	lateKey := ""
	if s.only != nil {
		lateKey = unlockKeyText.FindString(s.output())
	}
	s.powerOff()
	s.mount()
	if isDone {
		last = step{}
	}
	s.boot(last, lateKey)
	if err := eventually.Within(time.Minute).Poll(func() error { return s.compare(last) }); err != nil {
		s.fail("manager", err)
	}
}

func (st step) kind() string { return st.node + fmt.Sprint(strings.Fields(st.line + " -")[:2]) }

// run starts a step, and reports whether it has succeeded before a moment, which may be nil. Then the model has its changes.
func (s *cutSearch) run(st step, moment <-chan time.Time) bool {
	s.t.Logf("%s: %.100s %s", st.node, st.line, st.script)
	cmd, began, done := s.command(st.node, st.line), time.Now(), make(chan struct{})
	if st.script != "" {
		cmd.Args = append(cmd.Args, st.script)
	}
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &out
	wait := st.await
	if wait == nil {
		noError(s.t, cmd.Start())
		wait = cmd.Wait
	}
	var err error
	go func() { err = wait(); close(done) }()
	s.output = func() string {
		select {
		case <-done:
			return out.String()
		case <-time.After(300 * time.Millisecond):
			return ""
		}
	}
	select {
	case <-moment:
		return false
	case <-done:
		if err != nil {
			s.fail(st.node, fmt.Errorf("%w: %s", err, &out))
		}
	}
	if key := unlockKeyText.FindString(out.String()); key != "" {
		s.keys["manager"] = key
	}
	s.took[st.kind()] = time.Since(began)
	maps.Copy(s.model, st.changes)
	return true
}

// boot starts the nodes without options. A user repeats an interrupted first start.
// lateKey is an unlock key that a command has printed during the cut, or "".
func (s *cutSearch) boot(interrupted step, lateKey string) {
	awaitLeader := func() {
		if err := eventually.Within(2 * time.Minute).Poll(func() error { _, err := s.try("manager", "node ls"); return err }); err != nil {
			s.fail("manager", err)
		}
	}
	for _, node := range []string{"manager", "worker", "restored", "guest"} {
		isNew := s.model["name "+node] == "" && interrupted.changes["name "+node] != ""
		if node == "guest" || isNew && node == "worker" && !statedir.HasSwarmState(filepath.Join(s.home, node, "swarm")) {
			awaitLeader()
		}
		switch {
		case isNew:
			s.repeatStart(interrupted)
		case s.model["name "+node] == "":
			continue
		case node == "worker":
			s.startAsUnit(node) // a plain "up" would give it a new swarm if it has left
		case node == "guest" && s.model["invitation guest"] != "":
			s.resumeGuest(interrupted)
		default:
			s.must(node, "up")
		}
		if s.only != nil && node != "guest" {
			s.unlock(node, interrupted, lateKey)
		}
	}
}

// repeatStart repeats an interrupted first start. If that has left a membership, it must have left its options too,
// because a boot starts the node without them.
func (s *cutSearch) repeatStart(st step) {
	paths := statedir.Paths{StateDir: filepath.Join(s.home, st.node)}
	options, _ := background.LoadOptions(paths)
	isMember := statedir.HasSwarmState(paths.SwarmDir())
	if got, want := strings.Join(options["insecure-registry"], ""), st.changes["option "+st.node]; isMember && got != want {
		s.fail(st.node, fmt.Errorf("the node is in a swarm with option %q, want %q", got, want))
	}
	if wasReady := isMember && options[startup.RestoreMark] == nil; st.node == "restored" && wasReady {
		st.line = "up"
	}
	s.run(st, nil)
}

func (s *cutSearch) startAsUnit(node string) {
	cmd := s.command(node, "up --foreground")
	log, err := os.Create(s.journal())
	cmd.Stderr = log
	noError(s.t, cmp.Or(err, cmd.Start(), log.Close()))
	go cmd.Wait() // powerOff ends it
	eventually.NoError(s.t, "the node answers", func() error {
		if _, err := s.try(node, "status"); err != nil {
			text, _ := os.ReadFile(log.Name())
			return fmt.Errorf("%w\n%s", err, text)
		}
		return nil
	})
}

// some returns a random thing of a kind, or "".
func (s *cutSearch) some(kind string) string {
	names := s.all(s.model, kind)
	if len(names) == 0 {
		return ""
	}
	return names[s.rand.IntN(len(names))]
}

func (s *cutSearch) all(f facts, kind string) (names []string) {
	for _, key := range slices.Sorted(maps.Keys(f)) {
		if name, ok := strings.CutPrefix(key, kind+" "); ok && f[key] != "" {
			names = append(names, name)
		}
	}
	return names
}

// choose returns a random step that can succeed now.
func (s *cutSearch) choose() step {
	s.names++
	name := fmt.Sprint("x", s.names)
	switch {
	case s.model["name manager"] == "":
		return s.start("manager", "127.0.0.2", name)
	case s.model["image base:1"] == "":
		return managerStep("image load -i "+s.base, "image base:1", "yes")
	}
	makers := []func(string) step{s.volumeStep, s.volumeStep, s.containerStep, s.containerStep, s.imageStep, s.swarmStep, s.nodeStep}
	if tier.Soaking() {
		makers = append(makers, s.slowStep)
	}
	for {
		if st := makers[s.rand.IntN(len(makers))](name); st.line != "" {
			return st
		}
	}
}

// managerStep takes pairs of a thing and its new state. It returns no step if a thing lacks its name.
func managerStep(line string, pairs ...string) step {
	st := step{node: "manager", line: line, changes: facts{}}
	for pair := range slices.Chunk(pairs, 2) {
		if strings.HasSuffix(pair[0], " ") {
			return step{}
		}
		st.changes[pair[0]] = pair[1]
	}
	return st
}

func (s *cutSearch) oneOf(steps ...step) step { return steps[s.rand.IntN(len(steps))] }

func (s *cutSearch) start(node, addr, name string) step {
	return step{
		node: node, line: fmt.Sprintf("up --advertise-addr %s --no-port-mapping --hostname %s --insecure-registry %[2]s.invalid", addr, name),
		changes: facts{"name " + node: name, "option " + node: name + ".invalid", "address " + node: addr, "role " + node: node},
	}
}

func (s *cutSearch) nodeStep(name string) step {
	switch n := s.rand.IntN(4); {
	case n == 0:
		s.must("manager", "down")
		return s.start("manager", "127.0.0.2", name)
	case n == 1 && s.model["name worker"] == "":
		st := s.start("worker", "127.0.0.3", name)
		st.line += " --join " + s.must("manager", "swarm join-token -q worker") + " 127.0.0.2"
		return st
	case n == 2 && s.model["name guest"] == "":
		s.must("manager", "network create -d overlay for-"+name)
		token := s.must("manager", "invite create -q --uses 1 --network for-"+name, "for-"+name)
		return step{node: "guest", line: "up --hostname " + name + " --join " + token, changes: facts{"name guest": name}}
	case n == 3:
		return managerStep("upgrade")
	}
	return step{}
}

// slowStep has the commands that CI lacks the time for.
func (s *cutSearch) slowStep(name string) step {
	switch n := s.rand.IntN(6); {
	case n == 0:
		file := s.file(name, []byte("FROM base:1\nRUN echo "+name+" >/built"))
		context := file + ".context"
		noError(s.t, os.Mkdir(context, 0o755))
		return managerStep("build -q -t "+name+":1 -f "+file+" "+context, "image "+name+":1", "yes")
	case n == 1:
		s.must("manager", "network create -d overlay for-"+name)
		return managerStep("invite create -q --network for-"+name+" "+name, "invite "+name, "yes")
	case n == 2:
		old := s.some("invite")
		return managerStep("invite rm "+old, "invite "+old, "")
	case n == 3:
		return managerStep("swarm ca --rotate --detach")
	case s.model["role worker"] == "worker":
		return step{node: "worker", line: "swarm leave", changes: facts{"role worker": "", "id worker": "", "address worker": ""}}
	case s.model["name worker"] != "":
		line := "swarm join --advertise-addr 127.0.0.3 --token " + s.must("manager", "swarm join-token -q worker") + " 127.0.0.2"
		return step{node: "worker", line: line, changes: facts{"role worker": "worker", "address worker": "127.0.0.3"}}
	}
	return step{}
}

func (s *cutSearch) volumeStep(name string) step {
	old := s.some("volume")
	write := managerStep("container run --rm -v "+old+":/conf base:1 sh -c", "setting "+old, name)
	write.script = "cd /conf; echo " + name + " >new; busybox sync new; busybox mv new setting; busybox sync ."
	// The end of a container syncs, so these go on running.
	fill := func(image, dir, volume string) step {
		st := managerStep(fmt.Sprintf("container run -d --pull never --name user-%s -v %s:%s %s sleep 999", name, volume, dir, image))
		st.changes = facts{"filled " + volume: "complete"}
		return st
	}
	steps := []step{
		managerStep("volume create --label l="+name+" "+name, "volume "+name, "l="+name, "setting "+name, "image"),
		managerStep("volume rm "+old, "volume "+old, "", "setting "+old, ""), write, fill("base:1", "/conf", "few-"+name),
	}
	if s.model["image "+s.appName] != "" {
		steps = append(steps, fill(s.appName, "/app", "many-"+name))
	}
	return s.oneOf(steps...)
}

func (s *cutSearch) containerStep(name string) step {
	old := s.some("container")
	state, copied := s.model["container "+old], s.model["copied "+old]
	policy := []string{"unless-stopped", "on-failure"}[s.rand.IntN(2)]
	run := managerStep("container run -d --restart "+policy+" --name "+name+" base:1 sleep 999", "container "+name, "running")
	run.halfway = facts{"container " + name: "stopped"}
	remove := managerStep("container rm -f "+old, "container "+old, "", "copied "+old, "")
	remove.halfway = facts{"container " + old: "stopped"}
	return s.oneOf(run, remove,
		managerStep("container create --restart unless-stopped --name "+name+" base:1 sleep 999", "container "+name, "stopped"),
		managerStep("container stop "+old, "container "+old, "stopped"),
		managerStep("container start "+old, "container "+old, "running"),
		managerStep("container rename "+old+" "+name, "container "+old, "", "copied "+old, "", "container "+name, state, "copied "+name, copied),
		managerStep("container cp "+s.file(name, []byte("content"))+" "+old+":/", "copied "+old, name),
	)
}

func (s *cutSearch) imageStep(name string) step {
	old, commit := s.some("image"), step{}
	if !strings.HasPrefix(old, "x") {
		old = ""
	}
	if c := s.some("container"); c != "" {
		commit = managerStep("container commit "+c+" "+name+":1", "image "+name+":1", "yes")
	}
	return s.oneOf(commit, managerStep("image rm "+old, "image "+old, ""),
		managerStep("image load -i "+s.app, "image "+s.appName, "yes"),
		managerStep("image tag base:1 "+name+":1", "image "+name+":1", "yes"),
	)
}

func (s *cutSearch) swarmStep(name string) step {
	kind := []string{"network", "secret", "service"}[s.rand.IntN(3)]
	old := s.some(kind)
	return s.oneOf(managerStep(kind+" rm "+old, kind+" "+old, ""),
		managerStep("network create -d bridge "+name, "network "+name, "bridge"),
		managerStep("network create -d overlay "+name, "network "+name, "overlay"),
		managerStep("secret create "+name+" "+s.file(name, []byte(name)), "secret "+name, "yes"),
		managerStep("service create -d --restart-delay 100ms --name "+name+" ovnd/whoami", "service "+name, "1/1"),
	)
}

// compare returns how the nodes differ from the model. If they do not, the model learns the interrupted step's outcome.
func (s *cutSearch) compare(interrupted step) (err error) {
	found := facts{}
	if err := s.readNodes(found); err != nil {
		return err
	}
	if s.only != nil {
		err = s.readSwarm(found)
	} else {
		err = cmp.Or(s.readLists(found), s.readFiles(found, interrupted))
	}
	if err != nil {
		return err
	}
	all := maps.Clone(s.model)
	maps.Copy(all, found)
	for key := range all {
		after, wasChanging := interrupted.changes[key]
		isNewID := strings.HasPrefix(key, "id ") && s.model[key] == ""
		isExpected := found[key] == s.model[key] || wasChanging && (found[key] == after || found[key] == cmp.Or(interrupted.halfway[key], after))
		if !isExpected && !isNewID {
			err = errors.Join(err, fmt.Errorf("%s is %q, want %q", key, found[key], s.model[key]))
		}
	}
	if err == nil {
		s.model = found
	}
	return err
}

func (s *cutSearch) readNodes(found facts) error {
	for _, node := range s.all(s.model, "name") {
		var status types.Status
		out, err := s.try(node, "status -f", "{{json .}}")
		if err := cmp.Or(err, json.Unmarshal([]byte(out), &status)); err != nil {
			return err
		}
		for _, w := range status.Warnings {
			if w.Level == types.LevelError || w.Code == types.WarnDamagedFile {
				return fmt.Errorf("%s: %s", node, w)
			}
		}
		found["name "+node], found["id "+node] = status.Hostname, status.NodeID
		if node == "guest" {
			if s.only != nil && status.Guest != nil {
				found["invitation guest"] = status.Guest.Invitation
			}
			continue
		}
		options, _ := background.LoadOptions(statedir.Paths{StateDir: status.StateDir})
		found["option "+node] = strings.Join(options["insecure-registry"], "")
		if status.NodeID != "" {
			found["address "+node], found["role "+node] = status.Addresses.Advertise.String(), status.Role
		}
	}
	return nil
}

func (s *cutSearch) readLists(found facts) error {
	for list, format := range map[string]string{
		"volume ls": "{{.Name}} {{.Labels}}", "network ls": "{{.Name}} {{.Driver}}", "secret ls": "{{.Name}} yes", "service ls": "{{.Name}} {{.Replicas}}",
		"invite ls": "{{.Name}} yes", "image ls": "{{.Repository}}:{{.Tag}} yes",
		"container ls -a": `{{.Names}} {{if eq .State "running"}}running{{else}}stopped{{end}}`,
	} {
		out, err := s.try("manager", list+" --format", format)
		if err != nil {
			return err
		}
		for line := range strings.Lines(out) {
			switch name, state, _ := strings.Cut(strings.TrimSpace(line), " "); {
			case strings.Contains(name, ".1."): // a task of a service
			case name[0] == 'x' || strings.HasSuffix(name, ":1"):
				found[strings.Fields(list)[0]+" "+name] = state
			case strings.HasPrefix(name, "few-") || strings.HasPrefix(name, "many-"):
				found["filled "+name] = "incomplete"
			case list == "container ls -a" && !strings.HasPrefix(name, "user-"): // an interrupted --rm, which has a volume
				_, _ = s.try("manager", "container rm -f", name)
			}
		}
	}
	return nil
}

// readFiles reads the volumes, images and containers as a user would.
func (s *cutSearch) readFiles(found facts, interrupted step) (err error) {
	read := func(options, image, script string) string {
		out, runErr := s.try("manager", "container run --rm --pull never "+options+" "+image+" sh -c", script)
		err = cmp.Or(err, runErr)
		return out
	}
	for _, name := range s.all(found, "volume") {
		found["setting "+name] = read("-v "+name+":/conf", "base:1", "cat /conf/setting")
	}
	for _, name := range s.all(found, "filled") {
		if name[0] == 'f' && read("-v "+name+":/conf", "base:1", "cat /conf/setting") == "image" ||
			name[0] == 'm' && read("-v "+name+":/app", s.appName, countApp) == strconv.Itoa(appSize) {
			found["filled "+name] = "complete"
		}
	}
	for _, name := range s.all(found, "image") {
		if read("", name, "cat /conf/setting") != "image" || name == s.appName && read("", name, countApp) != strconv.Itoa(appSize) {
			found["image "+name] = "damaged"
		}
	}
	for _, name := range s.all(found, "container") {
		if file := cmp.Or(s.model["copied "+name], interrupted.changes["copied "+name]); file != "" {
			if archive, _ := s.try("manager", "container cp "+name+":/"+file+" -"); strings.Contains(archive, "content") {
				found["copied "+name] = file
			}
		}
	}
	return err
}
