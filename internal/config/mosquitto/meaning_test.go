package mosquitto

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/test/support/testcert"
)

func TestOptionsKeepTheirMeaningOrAreRefused(t *testing.T) {
	write := func(text string) string {
		path := filepath.Join(t.TempDir(), "file")
		err := os.WriteFile(path, []byte(text), 0o600)
		if err != nil {
			t.Fatal(err)
		}
		return path
	}
	ca := testcert.NewCA("devices")
	crl := "certfile /c\nkeyfile /k\nrequire_certificate true\ncafile " + write(string(testcert.PEM(ca))) + "\ncrlfile "
	files := "auth_plugin go-auth.so\nauth_opt_backends files\nauth_opt_files_password_path " + write("anna:x\n") + "\nauth_opt_"
	const bridge = "mount_point acme/\nconnection a\naddress a\ntopic "
	for _, c := range []struct{ text, result, refusal string }{
		{text: "persistence false\nglobal_plugin /lib/mosquitto_persist_sqlite.so", result: "durable: true"},
		{text: "persistence false", result: "max_queued_bytes: 0"},
		{text: "persistence false\nmax_queued_bytes 2000000", result: "max_queued_bytes: 2000000"},
		{text: "max_queued_bytes 0", result: "max_queued_bytes: 0"},
		{text: "message_size_limit 0", result: "max_packet_size: 256MiB"},
		{text: "queue_qos0_messages true", refusal: "would be lost"},
		{text: "upgrade_outgoing_qos true", refusal: "could be lost"},
		{text: "mount_point 00:11:22/", refusal: "use only letters"},
		{text: bridge + "other/#", result: `tenant: "acme"`},
		{text: bridge + "+/state", refusal: "would not bridge"},
		{text: crl + write(string(testcert.RevocationList(ca))), result: "  crl: "},
		{text: crl + write(string(testcert.RevocationList(testcert.NewCA("other")))), refusal: "no current CRL"},
		{text: files + "cache false", result: "ttl: 0s"},
		{text: files + "cache true\nauth_opt_acl_cache_seconds 5", result: "ttl: 5s"},
		{text: files + "hasher_salt_encoding utf-8", refusal: "must be in Base64"},
		{text: files + "files_acl_path /does/not/exist", refusal: "must check this file"},
		{text: files + "files_acl_path " + write("topic deny a\n"), refusal: "as the first line"},
		{text: files + "files_acl_path " + write("# mosquitto-go-auth\nuser ben\ntopic a\n"), refusal: `"ben" is not in`},
		{text: files + "files_acl_path " + write("# mosquitto-go-auth\nuser anna\ntopic a\n"), result: "  rules: "},
	} {
		r, err := Convert(write("listener 1883\n" + c.text))
		if (err != nil) != (c.refusal != "") || !strings.Contains(fmt.Sprint(err), c.refusal) {
			t.Errorf("%s: got %v, want %q", c.text, err, c.refusal)
		} else if err == nil && !strings.Contains(r.YAML(), c.result) {
			t.Errorf("%s: no %q in\n%s", c.text, c.result, r.YAML())
		}
	}
}
