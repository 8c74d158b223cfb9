package main

import (
	"strings"
	"testing"
)

func TestCSVKeepsClientsTextAsText(t *testing.T) {
	b := broker(t)
	for _, c := range [][2]string{
		{"=2+3", "'=2+3"}, {"+2+3", "'+2+3"}, {"-2+3", "'-2+3"}, {"@SUM(1,2)", `"'@SUM(1,2)"`}, {" =1", "' =1"}, {"\t=1", "\"'\t=1\""},
		{"a;=1", `"a;=1"`}, {"-21.5", "-21.5"}, {"+1e-3", "+1e-3"}, {"é \"x\"\n", "\"é \"\"x\"\"\n\""},
		{"\xff\x00", "base64:/wA="}, {"\x1b[2J", "base64:G1sySg=="}, {"base64:AA==", "'base64:AA=="}, {"'a", "''a"},
	} {
		if _, err := command(t, "", "pub", "-b", b.url, "-i", "=1+1", "-q", "1", "--", "=4*5", c[0]); err != nil {
			t.Fatal(err)
		}
		want := ",'=4*5,'=1+1," + c[1] + "\n"
		if got, err := command(t, "", "history", "-a", b.admin, "#", "--last", "1", "-o", "csv"); err != nil || !strings.HasSuffix(got, want) {
			t.Errorf("%q: got %q, %v; want %q", c[0], got, err, want)
		}
	}
}
