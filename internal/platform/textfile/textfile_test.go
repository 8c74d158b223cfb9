package textfile

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/iotest"
)

func TestEveryEncodingGivesTheSameText(t *testing.T) {
	for content, want := range map[string]string{
		"":                                  "",
		"\ufeff":                            "",
		"a":                                 "a",
		"é\r\nb":                            "é\r\nb",
		"\ufeffé\r\nb":                      "é\r\nb",
		"\xff\xfe\xe9\x00\r\x00\n\x00b\x00": "é\r\nb",
		"\xfe\xff\x00\xe9\x00\r\x00\n\x00b": "é\r\nb",
		"\x30\x82\xff\xfe\x00":              "\x30\x82\xff\xfe\x00", // DER
	} {
		path := filepath.Join(t.TempDir(), "file")
		if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
		if got, err := Read(path); err != nil || string(got) != want {
			t.Errorf("Read(%q) = %q, %v", content, got, err)
		}
		if got, err := io.ReadAll(NewReader(iotest.OneByteReader(strings.NewReader(content)))); err != nil || string(got) != want {
			t.Errorf("NewReader(%q) gives %q, %v", content, got, err)
		}
		line, _, _ := strings.Cut(want, "\r\n")
		if got, err := ReadSecret(path); got != line || (err != nil) != (line == "") {
			t.Errorf("ReadSecret(%q) = %q, %v", content, got, err)
		}
	}
}

func TestLargeTextIsComplete(t *testing.T) {
	if got := Decode("\xff\xfe" + strings.Repeat("\xac\x20", 100_000)); got != strings.Repeat("€", 100_000) {
		t.Errorf("got %d bytes", len(got))
	}
	for _, mark := range []string{"", "\ufeff"} {
		if text := strings.Repeat("anna\n", 100_000); Decode(mark+text) != text {
			t.Errorf("the text after %q has changed", mark)
		}
	}
}
