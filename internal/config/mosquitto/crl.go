package mosquitto

import (
	"crypto/x509"
	"encoding/asn1"
	"encoding/pem"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/config/imported"
	"github.com/millrace-mq/millrace/internal/platform/textfile"
)

// checkCRLs refuses a crlfile that lacks a current list of one of the listener's CAs. Mosquitto
// rejects all certificates of that CA, but a node would accept them. Both options may be nil.
func checkCRLs(crlFile, caFile *imported.Option) {
	if crlFile == nil || caFile == nil {
		return
	}
	lists := readPEM(crlFile, parseCRLHeader)
	for _, ca := range readPEM(caFile, x509.ParseCertificate) {
		isCurrent := func(l crlHeader) bool {
			return slices.Equal(l.Issuer.FullBytes, ca.RawSubject) && (l.NextUpdate.IsZero() || l.NextUpdate.After(time.Now()))
		}
		if !slices.ContainsFunc(lists, isCurrent) {
			crlFile.Refuse("the file has no current CRL of the CA %q, whose certificates Mosquitto therefore rejects but Millrace would accept; add a CRL, or remove the CA from cafile", ca.Subject)
		}
	}
}

// crlHeader is the start of a TBSCertList (RFC 5280, section 5.1). Package x509 does not parse
// version 1, which OpenSSL writes by default.
type crlHeader struct {
	Version           int `asn1:"optional"`
	Algorithm, Issuer asn1.RawValue
	ThisUpdate        time.Time
	NextUpdate        time.Time `asn1:"optional"`
}

func parseCRLHeader(der []byte) (crlHeader, error) {
	var list struct{ Header crlHeader }
	_, err := asn1.Unmarshal(der, &list)
	return list.Header, err
}

// readPEM returns the blocks of an option's file that parse accepts.
func readPEM[T any](o *imported.Option, parse func([]byte) (T, error)) (all []T) {
	for block, rest := pem.Decode(readNamedFile(o)); block != nil; block, rest = pem.Decode(rest) {
		item, err := parse(block.Bytes)
		if err == nil {
			all = append(all, item)
		}
	}
	return all
}

// readNamedFile returns the contents of an option's file, or refuses the option.
func readNamedFile(o *imported.Option) []byte {
	text, err := textfile.Read(o.Take(""))
	if err != nil {
		o.Refuse("%v; the import must check this file, so run it where the file is readable", err)
	}
	return text
}
