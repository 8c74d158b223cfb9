package clients

import (
	"compress/gzip"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	mosquittoconf "github.com/millrace-mq/millrace/internal/config/mosquitto"
	"github.com/millrace-mq/millrace/test/support/need"
	"github.com/millrace-mq/millrace/test/support/tier"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// The following lists have every option of mosquitto.conf(5); generateFiles writes the structural
// ones itself. A line has an option and its values, separated by |. The value - leaves the option
// out. A ! marks an option that affects authentication, authorization or encryption.
const (
	globalOptions = `allow_duplicate_messages true|false
autosave_interval 1800
autosave_on_changes true|false
!check_retain_source true|false
!clientid_prefixes c
connection_messages true|false
log_dest stderr
log_facility 5
log_timestamp true|false
log_timestamp_format %H:%M:%S
log_type error|warning
max_inflight_bytes 0|100000
max_inflight_messages 0|20
max_keepalive 600
max_packet_size 100000
max_queued_bytes 0|1000000
max_queued_messages 1000
memory_limit 2000000000
message_size_limit 0|50000
persistence true|false
persistence_file m.db
persistence_location DIR/
persistent_client_expiration 14d
pid_file DIR/pid
queue_qos0_messages true|false
retain_available true|false
set_tcp_nodelay true
sys_interval 0|10
upgrade_outgoing_qos false
websockets_headers_size 4096
websockets_log_level 0
!bind_address 127.0.0.1`

	// With per_listener_settings, these options apply to the current listener. Otherwise they apply
	// to all listeners.
	securityOptions = `!acl_file DIR/acl|DIR/acl|-
!allow_anonymous true|true|false|-
!allow_zero_length_clientid true|false
!auth_opt_backends files
!auth_plugin DIR/plugin.so
!auth_plugin_deny_special_chars true
auto_id_prefix auto-
!password_file DIR/passwd|DIR/passwd|DIR/passwd|-
!psk_file DIR/psk`

	listenerOptions = `!bind_interface lo
http_dir DIR
max_connections 100|-1
max_qos 2
max_topic_alias 5
!mount_point mounted/
protocol mqtt|mqtt|websockets
!socket_domain ipv4
!use_username_as_clientid true|false`

	tlsOptions = `!cafile DIR/ca.pem
!capath DIR/hashed
!certfile DIR/server.pem
!ciphers ECDHE-ECDSA-AES256-GCM-SHA384
!ciphers_tls1.3 TLS_AES_256_GCM_SHA384
!crlfile DIR/crl.pem|-
!dhparamfile DIR/dh.pem
!keyfile DIR/server.key
!psk_hint hint
!require_certificate true|true|true|false
!tls_engine pkcs11
!tls_engine_kpass_sha1 da39a3ee5e6b4b0d3255bfef95601890afd80709
!tls_keyform pem|engine
!tls_version tlsv1.2|tlsv1.3
!use_identity_as_username true|false
!use_subject_as_username true|false`

	bridgeOptions = `!bridge_alpn mqtt
bridge_attempt_unsubscribe true|false
!bridge_bind_address 127.0.0.1
!bridge_cafile DIR/ca.pem|-|-
!bridge_capath DIR/hashed|-
!bridge_certfile DIR/ann.pem
!bridge_identity edge
!bridge_insecure true|false
!bridge_keyfile DIR/ann.key
bridge_max_packet_size 100000
bridge_outgoing_retain true|false
bridge_protocol_version mqttv311|mqttv50
!bridge_psk 0123456789abcdef
!bridge_require_ocsp true|false
!bridge_tls_version tlsv1.2|tlsv1.3
cleansession false
idle_timeout 60
keepalive_interval 60
local_cleansession true|false
local_clientid local
!local_password ann
!local_username ann
notification_topic state
notifications true|false
notifications_local_only true|false
!remote_clientid edge
!remote_password secret
!remote_username edge
restart_timeout 1
round_robin true|false
start_type automatic
threshold 10
!topic open/# out 1|in/# both 1
try_private true|false`

	structuralOptions = "user\n!address\n!addresses\n!connection\n!include_dir\n!listener\n!per_listener_settings\n!port"
)

// listOptions returns all options, and for each whether it affects security.
func listOptions() map[string]bool {
	all := map[string]bool{}
	for _, list := range []string{globalOptions, securityOptions, listenerOptions, tlsOptions, bridgeOptions, structuralOptions} {
		for line := range strings.SplitSeq(list, "\n") {
			name, security := strings.CutPrefix(strings.Fields(line)[0], "!")
			all[name] = security
		}
	}
	return all
}

func TestOptionListsMatchTheManual(t *testing.T) {
	f, err := os.Open(need.File(t, "/usr/share/man/man5/mosquitto.conf.5.gz"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	r, err := gzip.NewReader(f)
	if err != nil {
		t.Fatal(err)
	}
	text, err := io.ReadAll(r)
	if err != nil {
		t.Fatal(err)
	}
	known := listOptions()
	entries := regexp.MustCompile(`\.PP\n\\fB([a-z][a-z0-9_.]*)\\fR.*\n\.RS`).FindAllStringSubmatch(strings.ReplaceAll(string(text), `\&`, ""), -1)
	for _, entry := range entries {
		if _, ok := known[entry[1]]; !ok {
			t.Errorf("the option %s is not in the lists", entry[1])
		}
	}
	if len(entries) < 100 {
		t.Errorf("found only %d options in the manual", len(entries))
	}
}

// pickLines returns a line for each option of a list, with a random value, in random order.
func pickLines(r *rand.Rand, list string) (lines []string) {
	for line := range strings.SplitSeq(list, "\n") {
		name, rest, _ := strings.Cut(strings.TrimPrefix(line, "!"), " ")
		values := strings.Split(rest, "|")
		if value := values[r.IntN(len(values))]; value != "-" {
			lines = append(lines, name+" "+value)
		}
	}
	return shuffleLines(r, lines)
}

func shuffleLines(r *rand.Rand, lines []string) []string {
	r.Shuffle(len(lines), func(i, j int) { lines[i], lines[j] = lines[j], lines[i] })
	return lines
}

// interleaveLines merges two lists at random, and keeps the order within each.
func interleaveLines(r *rand.Rand, a, b []string) (merged []string) {
	for len(a)+len(b) > 0 {
		if r.IntN(len(a)+len(b)) < len(a) {
			merged, a = append(merged, a[0]), a[1:]
		} else {
			merged, b = append(merged, b[0]), b[1:]
		}
	}
	return merged
}

// generateFiles returns the lines of a main file and of an included file, which together have every
// option. They define the default listener, two other listeners and a bridge, whose options are
// interleaved with each other and with the global ones.
func generateFiles(r *rand.Rand) map[string][]string {
	perListener := r.IntN(3) == 0
	global := append(pickLines(r, globalOptions), "port @0")
	var blocks [3][]string
	blocks[r.IntN(3)] = pickLines(r, tlsOptions)
	for _, line := range pickLines(r, listenerOptions) {
		i := r.IntN(3)
		blocks[i] = append(blocks[i], line)
	}
	if security := pickLines(r, securityOptions); perListener {
		for i := range blocks {
			if r.IntN(3) == 0 {
				blocks[i] = append(blocks[i], "allow_anonymous true")
			} else {
				blocks[i] = append(blocks[i], security...)
			}
		}
	} else {
		global = append(global, security...)
	}
	listeners := slices.Concat(shuffleLines(r, blocks[0]),
		[]string{"listener @1 127.0.0.1"}, shuffleLines(r, blocks[1]), []string{"listener @2 127.0.0.1"}, shuffleLines(r, blocks[2]))
	address := []string{"address", "addresses"}[r.IntN(2)] + " 127.0.0.1:@3"
	bridge := append([]string{"connection far"}, shuffleLines(r, append(pickLines(r, bridgeOptions), address))...)

	cut := r.IntN(len(shuffleLines(r, global)))
	included, main := global[:cut], shuffleLines(r, append(slices.Clone(global[cut:]), "include_dir DIR/SIDE.d", "user root"))
	if r.IntN(2) == 0 {
		included = interleaveLines(r, included, bridge)
	} else {
		main = interleaveLines(r, main, bridge)
	}
	main = append([]string{"per_listener_settings " + strconv.FormatBool(perListener)}, interleaveLines(r, main, listeners)...)
	return map[string][]string{"SIDE.conf": main, "SIDE.d/more.conf": included}
}

// writeFiles writes the files for one of the two brokers, and returns the path of the main file.
// ports replace @0 to @3.
func writeFiles(p *pair, files map[string][]string, side string, ports []string) string {
	replacer := strings.NewReplacer("DIR", p.dir, "SIDE", side, "@0", ports[0], "@1", ports[1], "@2", ports[2], "@3", ports[3])
	if err := os.MkdirAll(filepath.Join(p.dir, side+".d"), 0o700); err != nil {
		p.Fatal(err)
	}
	for name, lines := range files {
		p.write(replacer.Replace(name), replacer.Replace(strings.Join(lines, "\n")+"\n"))
	}
	return filepath.Join(p.dir, side+".conf")
}

// removeRefusedLines imports the files, and comments out the lines that the error names until the
// import succeeds, as a user would. It returns false if a whole listener is refused.
func removeRefusedLines(p *pair, files map[string][]string, ports []string) bool {
	place := regexp.MustCompile(`^` + regexp.QuoteMeta(p.dir) + `/here(\S+):(\d+): (\S+): `)
	for range 20 {
		r, err := mosquittoconf.Convert(writeFiles(p, files, "here", ports))
		if err == nil {
			security := listOptions()
			for _, note := range r.Notes {
				if m := place.FindStringSubmatch(note); m != nil && security[m[3]] && strings.HasPrefix(note, m[0]+"ignored") {
					p.Errorf("a security option is ignored: %s", note)
				}
			}
			return true
		}
		for problem := range strings.SplitSeq(err.Error(), "\n") {
			m := place.FindStringSubmatch(problem)
			if m == nil || strings.Contains(problem, "unknown") {
				p.Fatalf("a refusal must name a line and a specific reason: %s", problem)
			}
			if strings.HasPrefix(problem, m[0]+"this listener has different users") || m[3] == "listener" || m[3] == "port" {
				return false
			}
			n, _ := strconv.Atoi(m[2])
			files["SIDE"+m[1]][n-1] = "#" + files["SIDE"+m[1]][n-1]
		}
	}
	p.Fatal("the import is still refused after its lines were removed")
	return false
}

// For every option, either the import refuses it, or the imported node grants nothing that
// Mosquitto denies and encrypts every connection that Mosquitto encrypts. Set MILLRACE_IMPORT_SEEDS
// to try more files.
func TestImportFailsClosed(t *testing.T) {
	needMosquitto(t)
	seeds := tier.Choose(4, 12)
	if n, err := strconv.Atoi(os.Getenv("MILLRACE_IMPORT_SEEDS")); err == nil {
		seeds = max(seeds, n)
	}
	passwords, compared := hashed(t), make(chan bool, seeds)
	t.Cleanup(func() {
		if len(compared) == seeds { // fewer if -run selected a subset or a subtest failed
			n := 0
			for range seeds {
				if <-compared {
					n++
				}
			}
			if n < seeds*3/4 {
				t.Errorf("only %d of %d configurations were imported and granted something", n, seeds)
			}
		}
	})
	for seed := range uint64(seeds) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			t.Parallel()
			p := &pair{T: t, dir: t.TempDir()}
			p.write("passwd", passwords)
			p.write("acl", importRules)
			compared <- compareImport(p, rand.New(rand.NewPCG(seed, 1)))
		})
	}
}

// compareImport runs both brokers on one generated configuration. It reports whether the import
// succeeded and the node granted anything.
func compareImport(p *pair, r *rand.Rand) (granted bool) {
	files, pki := generateFiles(r), newImportPKI(p)
	remote := pki.server
	if r.IntN(3) == 0 {
		remote = pki.foreign
	}
	ourPort, ourBridge := serveBridge(p, remote)
	ours := []string{"1", "2", "3", ourPort} // runImported replaces the ports of listeners
	if !removeRefusedLines(p, files, ours) {
		return false
	}
	p.Cleanup(func() {
		if p.Failed() {
			p.Logf("main file:\n%s\n\nincluded file:\n%s", strings.Join(files["SIDE.conf"], "\n"), strings.Join(files["SIDE.d/more.conf"], "\n"))
		}
	})
	theirPort, theirBridge := serveBridge(p, remote)
	var theirs []string
	var doors []listenPort
	for range 3 {
		_, number := port(wire.FreeAddress(p))
		theirs, doors = append(theirs, number), append(doors, listenPort{number: number})
	}
	runMosquitto(p, writeFiles(p, files, "there", append(theirs, theirPort)), doors)
	find := runImported(p, writeFiles(p, files, "here", ours))

	websocket, secure, hasPasswords := describeListeners(files)
	for i, number := range theirs {
		for _, c := range pki.listClients(websocket[i], secure[i]) {
			got := c.listGrants(p, find(ours[i]))
			if len(got) == 0 {
				continue
			}
			granted = true
			want := c.listGrants(p, "127.0.0.1:"+number)
			if len(want) > 0 && c.user != "" && !hasPasswords {
				// A node does not trust a user name that it cannot verify. The client gets
				// anonymous rights, which Mosquitto would also grant if the client omitted the
				// name.
				anonymous := c
				anonymous.user, anonymous.password = "", ""
				want = append(want, anonymous.listGrants(p, "127.0.0.1:"+number)...)
			}
			for i := range want { // Mosquitto does not remove the mount point on delivery
				want[i] = strings.Replace(want[i], "receive mounted/", "receive ", 1)
			}
			if got = slices.DeleteFunc(got, func(grant string) bool { return slices.Contains(want, grant) }); len(got) > 0 {
				p.Errorf("listener @%d, %s: the node allows %q, and Mosquitto does not", i, c, got)
			}
		}
	}
	if got, want := ourBridge(), theirBridge(); got != want {
		p.Errorf("bridge: the node %s, but Mosquitto %s", got, want)
	}
	return granted
}

// describeListeners reports which listeners use WebSocket and TLS, and whether there is a password
// file.
func describeListeners(files map[string][]string) (websocket, secure [3]bool, hasPasswords bool) {
	for _, lines := range files {
		listener := 0
		for _, line := range lines {
			if strings.HasPrefix(line, "listener ") {
				listener++
			}
			websocket[listener] = websocket[listener] || line == "protocol websockets"
			secure[listener] = secure[listener] || strings.HasPrefix(line, "certfile ")
			hasPasswords = hasPasswords || strings.HasPrefix(line, "password_file ")
		}
	}
	return websocket, secure, hasPasswords
}
