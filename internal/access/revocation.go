package access

import (
	"bytes"
	"crypto/sha256"
	"crypto/x509"
	"encoding/asn1"
	"encoding/pem"
	"errors"
	"fmt"
	"log/slog"
	"math/big"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/textfile"
)

// revocationList is the set of revoked certificates.
type revocationList map[certificateID]bool

// certificateID is a digest of a certificate's issuer and serial number, which together identify it
// in a revocation list (RFC 5280, section 4.1.2.2).
type certificateID [16]byte

func newCertificateID(issuer []byte, serial *big.Int) certificateID {
	sum := sha256.Sum256(append(slices.Clip(issuer), serial.Bytes()...))
	return certificateID(sum[:])
}

func idOf(c *x509.Certificate) certificateID { return newCertificateID(c.RawIssuer, c.SerialNumber) }

// coversAll reports whether a client has certificate chains, and each of them contains a revoked
// certificate. One valid path to a trusted CA is enough (RFC 5280, section 6.1).
func (r revocationList) coversAll(chains [][]*x509.Certificate) bool {
	return len(r) > 0 && len(chains) > 0 && !slices.ContainsFunc(chains, r.isValid)
}

// isValid reports whether no certificate of a chain is revoked.
func (r revocationList) isValid(chain []*x509.Certificate) bool {
	return !slices.ContainsFunc(chain, func(c *x509.Certificate) bool { return r[idOf(c)] })
}

// addSubordinates adds those of the given CA certificates that have only revoked issuers among
// them. A verified chain ends at its first trusted CA, so it may not include the revoked one.
func (r revocationList) addSubordinates(cas []*x509.Certificate) {
	for added := true; added; {
		added = false
		for _, c := range cas {
			var issuers [][]*x509.Certificate
			for _, parent := range cas {
				if bytes.Equal(c.RawIssuer, parent.RawSubject) && c.CheckSignatureFrom(parent) == nil {
					issuers = append(issuers, []*x509.Certificate{parent})
				}
			}
			if !r[idOf(c)] && r.coversAll(issuers) {
				r[idOf(c)], added = true, true
			}
		}
	}
}

// readRevoked reads a file that holds revocation lists, all in PEM or all in DER format. It
// verifies a list's signature if the issuer's certificate is in the same file or in one of caFiles.
// A list that has expired or cannot be verified is logged but still used, because such a list is
// better than no list.
func readRevoked(file string, caFiles []string, log *slog.Logger) (revocationList, error) {
	if file == "" {
		return nil, nil
	}
	text, err := textfile.Read(file)
	if err != nil {
		return nil, fmt.Errorf("access.crl: %w", err)
	}
	lists, err := splitRevocationLists(text)
	if err != nil {
		return nil, fmt.Errorf("access.crl: %s: %w", file, err)
	} else if len(lists) == 0 {
		return nil, errors.New("access.crl: " + file + " contains no certificate revocation list")
	}
	issuers, all := readCertificates(append(slices.Clone(caFiles), file)), make(revocationList)
	for _, der := range lists {
		list, err := parseRevocationList(der)
		if err != nil {
			return nil, fmt.Errorf("access.crl: %s: %w", file, err)
		}
		switch err := verifyRevocationList(list, issuers); {
		case errors.Is(err, errUnverifiable):
			log.Warn("certificate revocation list is used without checking its signature", "file", file, "authority", list.Issuer.String(), "error", err)
		case err != nil:
			return nil, fmt.Errorf("access.crl: %s: the revocation list names %s as its issuer, but is not signed by that CA: %w; generate the list again with the CA's current key", file, list.Issuer, err)
		}
		if !list.NextUpdate.IsZero() && list.NextUpdate.Before(time.Now()) {
			log.Warn("certificate revocation list has expired; using it anyway", "file", file, "authority", list.Issuer.String(), "due", list.NextUpdate)
		}
		for _, e := range list.RevokedCertificateEntries {
			all[newCertificateID(list.RawIssuer, e.SerialNumber)] = true
		}
	}
	all.addSubordinates(issuers)
	return all, nil
}

// splitRevocationLists returns the DER encoding of each list in a file. Unlike pem.Decode, which
// skips any part that it cannot decode, it returns an error for such a part.
func splitRevocationLists(text []byte) (lists [][]byte, err error) {
	if begun := bytes.Count(text, []byte("-----BEGIN ")); begun > 0 {
		lists = decodeBlocks(text, "X509 CRL")
		for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
			begun--
		}
		if begun > 0 || bytes.Count(text, []byte("-----END X509 CRL")) != len(lists) {
			return nil, errors.New("a PEM block is truncated or damaged; copy the file again")
		}
		if bytes.IndexByte(text, asn1.TagBitString) >= 0 { // in every DER list, and in no text
			return nil, errors.New("the file mixes PEM and DER formats; convert each revocation list to PEM with openssl crl -outform PEM")
		}
		return lists, nil
	}
	for len(bytes.TrimSpace(text)) > 0 {
		var list asn1.RawValue
		if text, err = asn1.Unmarshal(text, &list); err != nil {
			return nil, fmt.Errorf("revocation list %d in the file is truncated or is not in PEM or DER format: %w", len(lists)+1, err)
		}
		lists = append(lists, list.FullBytes)
	}
	return lists, nil
}

// decodeBlocks returns the contents of the PEM blocks of one type.
func decodeBlocks(text []byte, kind string) (all [][]byte) {
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		if block.Type == kind {
			all = append(all, block.Bytes)
		}
	}
	return all
}

// readCertificates returns the valid certificates in the given PEM files. It ignores files that it
// cannot read, because the listeners that use those files report the error.
func readCertificates(files []string) (all []*x509.Certificate) {
	for _, file := range files {
		text, _ := textfile.Read(file)
		for _, der := range decodeBlocks(text, "CERTIFICATE") {
			if c, err := x509.ParseCertificate(der); err == nil {
				all = append(all, c)
			}
		}
	}
	return all
}

// parseRevocationList is like x509.ParseRevocationList, but also accepts version 1 lists. Such a
// list differs from version 2 in that it has no version field (RFC 5280, section 5.1.2.1). OpenSSL
// writes version 1 unless the list has extensions.
func parseRevocationList(der []byte) (*x509.RevocationList, error) {
	var outer struct{ Signed, Algorithm, Signature asn1.RawValue }
	if _, err := asn1.Unmarshal(der, &outer); err != nil || bytes.HasPrefix(outer.Signed.Bytes, []byte{asn1.TagInteger}) {
		return x509.ParseRevocationList(der)
	}
	signed, version2 := outer.Signed.FullBytes, []byte{asn1.TagInteger, 1, 1}
	outer.Signed.Bytes, outer.Signed.FullBytes = append(version2, outer.Signed.Bytes...), nil
	converted, err := asn1.Marshal(outer)
	if err != nil {
		return nil, err
	}
	list, err := x509.ParseRevocationList(converted)
	if err != nil {
		return nil, err
	}
	list.RawTBSRevocationList = signed
	return list, nil
}

var errUnverifiable = errors.New("cannot verify the signature")

// verifyRevocationList checks the signature of a list against the certificates of its issuer. The
// error wraps errUnverifiable if no certificate of the issuer is available, or if Go does not
// support the algorithm.
func verifyRevocationList(list *x509.RevocationList, issuers []*x509.Certificate) error {
	err := fmt.Errorf("%w: the issuer's certificate is not in any client_ca file; append that certificate to the CRL file", errUnverifiable)
	for _, ca := range issuers {
		otherKey := len(list.AuthorityKeyId) > 0 && len(ca.SubjectKeyId) > 0 && !bytes.Equal(list.AuthorityKeyId, ca.SubjectKeyId)
		if otherKey || !bytes.Equal(ca.RawSubject, list.RawIssuer) {
			continue
		}
		// Use CheckSignature because CheckSignatureFrom would reject a CA certificate whose key
		// usage does not include CRL signing.
		err = ca.CheckSignature(list.SignatureAlgorithm, list.RawTBSRevocationList, list.Signature)
		if _, insecure := errors.AsType[x509.InsecureAlgorithmError](err); insecure || errors.Is(err, x509.ErrUnsupportedAlgorithm) {
			return fmt.Errorf("%w: %w", errUnverifiable, err)
		} else if err == nil {
			return nil
		}
	}
	return err
}
