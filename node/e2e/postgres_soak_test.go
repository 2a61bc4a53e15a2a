package e2e

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestPostgreSQL keeps a psql session through an upgrade, and the rows of a busy database through
// a backup and a restore on another machine.
func TestPostgreSQL(t *testing.T) {
	tier.Soak(t)
	found, _ := filepath.Glob("/usr/lib/postgresql/*/bin/postgres") // the pattern is valid
	if len(found) == 0 {
		t.Skip("needs Debian's package postgresql")
	}
	bin := filepath.Dir(found[0])
	psql := []string{bin + "/psql", "-XqAt", "-v", "ON_ERROR_STOP=1", "-h", "db", "-U", "postgres"}
	query := func(sql string) []string {
		return append([]string{"run", "--network", "net", "--"}, append(psql, "-c", sql)...)
	}
	const sum = "select count(*), md5(string_agg(body, '' order by id)) from rows"

	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	old := newNode(t, hosts[0], "n1", addrs[0]).upInBackground(ovndPath)
	old.must("image", "load", "-i", savePostgres(t, bin))
	old.must("network", "create", "-d", "overlay", "--attachable", "net")
	old.serve("db", "--network", "net", "--label", "ovnd.volumes=pin", "--mount", "src=pgdata,dst=/data", "postgres:debian")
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
