package access

import (
	"crypto/x509/pkix"
	"encoding/asn1"
	"testing"
)

func TestFirstCommonNameCounts(t *testing.T) {
	oid := asn1.ObjectIdentifier{2, 5, 4, 3}
	var subject pkix.Name
	subject.FillFromRDNSequence(&pkix.RDNSequence{{{Type: oid, Value: "first"}}, {{Type: oid, Value: "second"}}})
	if got := commonName(subject); got != "first" {
		t.Errorf("got %q", got)
	}
}
