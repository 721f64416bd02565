Name: @NAME@
Version: @VERSION@
Release: @REVISION@
Summary: Kafka-compatible event broker for bare-metal servers
License: Apache-2.0
Packager: @PACKAGER@
Requires: systemd
Requires(pre): systemd
@RELATIONS@
Recommends: krb5-libs

%description
@DESCRIPTION@

%package debuginfo
Summary: Debug symbols of @NAME@

%description debuginfo
With these, a backtrace of flowstoned names functions and lines.

%install
cp -a @TREE@/. %{buildroot}
cp -a @DEBUG_TREE@/. %{buildroot}

%pre
# The group of server.properties must exist before the file is unpacked.
echo '@SYSUSERS@' | systemd-sysusers --replace=/usr/lib/sysusers.d/flowstone.conf -

%post
@COMMON@
prepare_host
@INSTALL_MODULE@
if [ "$1" -eq 1 ]; then
	systemctl --no-reload preset flowstone.service >/dev/null || :
fi
if [ -d /run/systemd/system ]; then
	systemctl daemon-reload || :
	if [ "$1" -gt 1 ]; then
		restart_nodes systemctl
	fi
fi

%preun
@COMMON@
if [ "$1" -eq 0 ]; then
	if [ -d /run/systemd/system ]; then
		for node in $(nodes active,activating,reloading); do
			systemctl stop "$node" || :
		done
		systemctl stop flowstone-mirror.service || :
	fi
	systemctl --no-reload disable flowstone.service flowstone-mirror.service >/dev/null 2>&1 || :
	@REMOVE_MODULE@
	say_where_data_is
fi

%postun
if [ -d /run/systemd/system ]; then
	systemctl daemon-reload || :
fi

%files
@FILES@

%files debuginfo
/usr/lib/debug

%changelog
* @DATE@ @PACKAGER@ - @VERSION@-@REVISION@
- What is new: /usr/share/doc/@NAME@/changelog.gz
