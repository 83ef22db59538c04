# packaging/linux.sh stages the files. The binary is packed as it is, for any architecture.
%global debug_package %{nil}
%global __os_install_post %{nil}
%global _build_id_links none
%global _buildhost localhost
%global _binary_filedigest_algorithm 8
%global _rpmfilename oncegate-%{oncegate_version}-1.%{_target_cpu}.rpm
%global clamp_mtime_to_source_date_epoch 1
%global use_source_date_epoch_as_buildtime 1

Name: oncegate
Version: %{oncegate_version}
Release: 1
Summary: Idempotency cluster that makes POST requests safe to retry
License: MIT
Requires(post): /usr/sbin/useradd
Recommends: ca-certificates

%description
oncegate runs a request at most once per Idempotency-Key, and replays the
stored response to every retry.

%install
mkdir -p "%{buildroot}"
mv "%{oncegate_root}/usr" "%{buildroot}"

%post -f %{_sourcedir}/postinst.sh

%preun -f %{_sourcedir}/prerm.sh

%postun -f %{_sourcedir}/postrm.sh

%files
%defattr(-,root,root,-)
/usr/bin/oncegate
/usr/lib/systemd/system/oncegate-retry.service
/usr/lib/systemd/system/oncegate.service
/usr/share/bash-completion/completions/oncegate
/usr/share/fish/vendor_completions.d/oncegate.fish
/usr/share/man/man1/oncegate*.1.gz
/usr/share/oncegate
/usr/share/zsh/site-functions/_oncegate
%license /usr/share/licenses/oncegate
