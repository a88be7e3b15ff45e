# Messages that this version words differently. With these changes, the tests of the last release still apply.
s/refused: (\{reason\}|held by|its clock|paused by|removed from|still taken|too late)/skipped: \1/
s/, and that of the store 20/, but the store's clock shows 20/
s/which pins one for/which pins the store for/
s/but these go on/but these pauses remain/
s/an attempt to renew a lease times out/a renewal times out/
s/stops nothing in the lease/does not end the lease/
s/while another one asked/while another host asked/
s/"'dlock forget'"/"'--catch-up'"/
