# Messages that this version words differently. With these changes, the tests of the last release still apply.
s/refused: (\{reason\}|held by|its clock|paused by|removed from|still taken|too late)/skipped: \1/
s/, and that of the store 20/, but the store's clock shows 20/
s/which pins one for/which pins the store for/
s/but these go on/but these pauses remain/
s/an attempt to renew a lease times out/a renewal times out/
s/stops nothing in the lease/does not end the lease/
s/while another one asked/while another host asked/
s/"'dlock forget'"/"'--catch-up'"/
s/has succeeded for 20/has succeeded for the scheduled time 20/
s/" ago, for "/" ago on "/
s/the next run is due/the job is due again/
s/"due at 2025-03-02T03:00"/"due again at 2025-03-02T03:00"/
s/, 1 accepted\\n/, 1 accepted finding\\n/
s/use the same on all hosts/give all hosts the same schedule and zone/
s/" more by "/" more, by "/
s/only one run of an owner has it at a time/two runs of the same owner cannot hold it at once/
s/options of dlock stand before/put dlock's options before/
