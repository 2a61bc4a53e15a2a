package e2e

import (
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestPostgreSQL keeps a psql session through an upgrade, and the rows of a busy database through
// a backup and a restore on another machine.
func TestPostgreSQL(t *testing.T) {
	tier.Soak(t)
	bin := postgresDir(t)
	psql := []string{bin + "/psql", "-XqAt", "-v", "ON_ERROR_STOP=1", "-h", "db", "-U", "postgres"}
	query := func(sql string) []string {
		return append([]string{"run", "--network", "net", "--"}, append(psql, "-c", sql)...)
	}
	const sum = "select count(*), md5(string_agg(body, '' order by id)) from rows"

	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	old := newNode(t, hosts[0], "n1", addrs[0]).upInBackground(ovndPath)
	old.must("image", "load", "-i", savePostgres(t, bin))
	old.must("network", "create", "-d", "overlay", "--attachable", "net")
	old.serve("db", "--network", "net", "--mount", "src=pgdata,dst=/data", "postgres:debian")
	old.waitSucceeds(query("create table rows as select id, md5(random()::text) body from generate_series(1, 100000) id; create table log (id serial)")...)
	rows := old.must(query(sum)...)

	session := old.sandbox([]string{"--network", "net"}, psql...)
	fmt.Fprintln(session.stdin, "begin; create temporary table mine as select 'same session' t; select 'open';")
	session.waitOutput("open")
	old.upgrade()
	fmt.Fprintln(session.stdin, "select t from mine; commit;")
	session.waitOutput("same session")

	fmt.Fprintln(session.stdin, `insert into log default values \watch 0.001`)
	old.waitPrints("t", query("select count(*) > 100 from log")...)
	dir := filepath.Dir(old.stateDir)
	old.must("swarm", "backup", "--volumes", dir+"/swarm.tar.gz")
	old.must("image", "save", "-o", dir+"/images.tar", "postgres:debian")
	session.process.Kill()
	old.byOwner(ovndPath, "down")

	m := newNode(t, hosts[1], "n1", addrs[1]).upInBackground(ovndPath, "--restore", dir+"/swarm.tar.gz")
	m.must("image", "load", "-i", dir+"/images.tar")
	m.waitPrints(rows, query(sum)...)
	m.waitPrints("t", query("select count(*) > 100 and count(*) = max(id) from log")...)
	t.Logf("rows and their MD5, before and after: %s", rows)
}

// TestPostgreSQLThroughOutages cuts a pinned server's node off five times. A pooled connection keeps each old server
// busy for its whole grace period, while another client connects for each row.
func TestPostgreSQLThroughOutages(t *testing.T) {
	tier.Soak(t)
	t.Parallel()
	net := newInternet(t, "198.51.100", site{name: "m"}, site{name: "w"})
	m := net.first(t, "m")
	w := newNode(t, net.machines["w"].host, "w", net.machines["w"].public).up(m.joinArgs()...)
	db := startBook(m, w, "db", "--constraint", "node.hostname==w", "--stop-signal", "SIGTERM", "--stop-grace-period", "20s")
	for _, seconds := range []time.Duration{20, 30, 45, 60, 90} {
		plugIn := net.unplug(t, "w")
		time.Sleep(seconds * time.Second)
		plugIn()
		eventually.Within(healPatience).NoError(t, "one task runs", func() error {
			out, err := m.try("service", "ps", "--format", "{{.DesiredState}}/{{.CurrentState}}", "db")
			if err == nil && (!strings.Contains(out, "Running/Running") || strings.Contains(out, "Shutdown/Running")) {
				err = fmt.Errorf("the tasks are %q", out)
			}
			return err
		})
		db.query("select 1")
	}
	db.check(1000, func() { m.must("service", "update", "--force", "db") }) // that ends the pooled connection, and the rows come from the disk
}

// A book has the rows that a PostgreSQL server has acknowledged. Its clients use a unix socket in a directory that all
// nodes see, so they do not depend on any node. One keeps its connection, and the other connects for each row.
type book struct {
	t          *testing.T
	psql, stop string
	clients    []*sandbox
}

// startBook creates a service with the volume NAME-data on a manager, and starts its clients on a machine.
func startBook(m, machine *node, name string, options ...string) *book {
	bin, sockets := postgresDir(m.t), m.t.TempDir()
	m.must("image", "load", "-i", savePostgres(m.t, bin))
	m.serve(name, append(options, "--mount", "src="+name+"-data,dst=/data", "--mount", "type=bind,dst=/sockets,src="+sockets,
		"postgres:debian", "/bin/sh", "-c", "[ -d /data/pg ] || initdb -A trust /data/pg; exec postgres -D /data/pg -k /sockets")...)
	b := &book{t: m.t, psql: fmt.Sprintf("%s/psql -XqAt -v ON_ERROR_STOP=1 -h %s -U postgres", bin, sockets), stop: filepath.Join(sockets, "stop")}
	b.query("create table if not exists rows (id uuid default gen_random_uuid())")
	const insert = "insert into rows default values returning id"
	for _, command := range []string{fmt.Sprintf(`printf '%%s\n' '%s \watch 0.02' | %s`, insert, b.psql), fmt.Sprintf("%s -c '%s'", b.psql, insert)} {
		cmd := exec.Command("sh", "-c", fmt.Sprintf("until [ -e %s ]; do %s 2>/dev/null; sleep 0.2; done", b.stop, command))
		cmd.WaitDelay = time.Second // after a failure psql outlives the shell
		b.clients = append(b.clients, machine.attend(cmd))
	}
	return b
}

// query repeats a statement until the server answers.
func (b *book) query(sql string) (rows []string) {
	b.t.Helper()
	eventually.Within(healPatience).NoError(b.t, sql, func() error {
		out, err := exec.Command("sh", "-c", b.psql+` -c "$0"`, sql).Output()
		rows = strings.Fields(string(out))
		return err
	})
	return rows
}

// awaitRows waits until the server has acknowledged some more rows.
func (b *book) awaitRows() {
	b.t.Helper()
	const more = 20 * len("00000000-0000-0000-0000-000000000000")
	before := len(b.clients[0].out.String())
	eventually.Within(healPatience).True(b.t, "new rows", func() bool { return len(b.clients[0].out.String()) > before+more })
}

// check stops the clients, and fails if the server lacks a row or has acknowledged too few. restart has to end their connections.
func (b *book) check(least int, restart func()) {
	b.t.Helper()
	writeFile(b.t, b.stop)
	restart()
	var ids []string
	for _, c := range b.clients {
		<-c.process.Done()
		ids = append(ids, strings.Fields(c.out.String())...)
	}
	stored := b.query("select id from rows order by id")
	total := len(ids)
	lost := slices.DeleteFunc(ids, func(id string) bool { _, found := slices.BinarySearch(stored, id); return found })
	b.t.Logf("%d of %d acknowledged rows are lost", len(lost), total)
	if len(lost) > 0 || total < least {
		b.t.Fail()
	}
}

// postgresDir returns the directory with PostgreSQL's programs.
func postgresDir(t *testing.T) string {
	found, _ := filepath.Glob("/usr/lib/postgresql/*/bin/postgres") // the pattern is valid
	if len(found) == 0 {
		t.Skip("needs Debian's package postgresql")
	}
	return filepath.Dir(found[0])
}

// savePostgres returns an archive with the image postgres:debian, made of this machine's files.
func savePostgres(t *testing.T, bin string) string {
	l := newLayer(t)
	lib := filepath.Join(bin, "../lib")
	l.programs("/bin/sh", bin+"/postgres", bin+"/initdb", bin+"/pgbench")
	for _, name := range []string{"/plpgsql.so", "/dict_snowball.so"} {
		l.copy(lib[1:]+name, lib+name)
	}
	share := "/usr/share/postgresql/" + filepath.Base(filepath.Dir(bin))
	err := filepath.WalkDir(share, func(path string, _ fs.DirEntry, err error) error {
		if info, wrong := os.Stat(path); err == nil && wrong == nil && info.Mode().IsRegular() {
			l.copy(strings.TrimPrefix(path, "/"), path)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	l.text("etc/passwd", "postgres:x:999:999::/data:/bin/sh\n", 0o644)
	const start = `[ -d /data/pg ] || { initdb -A trust /data/pg && echo "host all all all trust" >>/data/pg/pg_hba.conf; }
		exec postgres -D /data/pg -h '*' -k ''`
	path := filepath.Join(t.TempDir(), "postgres.tar")
	l.save(path, runtime.GOARCH, map[string]v1.Config{"postgres:debian": {
		User: "postgres", Env: []string{"PATH=" + bin}, Cmd: []string{"/bin/sh", "-c", start}, StopSignal: "SIGINT",
	}})
	return path
}
