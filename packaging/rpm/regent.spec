# Packages the files that ../dist.sh has staged, without stripping or otherwise changing them.
%global __os_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none
%global _buildhost reproducible
%global use_source_date_epoch_as_buildtime 1
%global clamp_mtime_to_source_date_epoch 1

Name: regent
Version: %{regent_version}
Release: %{regent_revision}
Summary: High availability for MySQL, MariaDB and PostgreSQL
Group: Applications/Databases
License: Apache-2.0
Requires(post,preun,postun): systemd

%description
Regent keeps exactly one writable primary in a database cluster. It provides
automatic failover, routing, backups and point-in-time recovery.

%install
cp -a %{_sourcedir}/usr %{buildroot}/
install -D -m 644 %{_sourcedir}/needrestart.conf %{buildroot}/etc/needrestart/conf.d/regent.conf

%post -f %{_sourcedir}/after-install.sh

%preun -f %{_sourcedir}/before-remove.sh

%postun -f %{_sourcedir}/after-remove.sh

%files
%config(noreplace) /etc/needrestart/conf.d/regent.conf
/usr/bin/*
/usr/lib/systemd/system/*
/usr/lib/sysusers.d/*
/usr/share/bash-completion/completions/*
/usr/share/fish/vendor_completions.d/*
/usr/share/zsh/site-functions/*
/usr/share/man/man1/*
%doc /usr/share/doc/regent
%license /usr/share/licenses/regent

%changelog
* %{regent_date} %{packager} - %{version}-%{release}
- See the upgrade notes in the manual.
