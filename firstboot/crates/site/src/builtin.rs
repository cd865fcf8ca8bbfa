//! The countries, keyboards and time zones of both platforms, for checking a site without an image.
//! If an image is given, its own tables are used instead.

use super::tables::KnownNames;

/// The codes in `iso3166.tab` of the tz database 2014a (public domain), from which Proxmox's table
/// is made (docs/dev/facts.md 3.3).
const COUNTRY_CODES: &str = "\
    ad ae af ag ai al am ao aq ar as at au aw ax az ba bb bd be bf bg bh bi bj bl bm bn bo bq br bs bt bv bw by \
    bz ca cc cd cf cg ch ci ck cl cm cn co cr cu cv cw cx cy cz de dj dk dm do dz ec ee eg eh er es et fi fj fk \
    fm fo fr ga gb gd ge gf gg gh gi gl gm gn gp gq gr gs gt gu gw gy hk hm hn hr ht hu id ie il im in io iq ir \
    is it je jm jo jp ke kg kh ki km kn kp kr kw ky kz la lb lc li lk lr ls lt lu lv ly ma mc md me mf mg mh mk \
    ml mm mn mo mp mq mr ms mt mu mv mw mx my mz na nc ne nf ng ni nl no np nr nu nz om pa pe pf pg ph pk pl pm \
    pn pr ps pt pw py qa re ro rs ru rw sa sb sc sd se sg sh si sj sk sl sm sn so sr ss st sv sx sy sz tc td tf \
    tg th tj tk tl tm tn to tr tt tv tw tz ua ug um us uy uz va vc ve vg vi vn vu wf ws ye yt za zm zw";

/// The ids in Proxmox's table of keyboards in March 2014 (docs/dev/facts.md 3.3).
const KEYBOARD_IDS: &str = "\
    de de-ch dk en-gb en-us es fi fr fr-be fr-ca fr-ch hu is it jp lt mk nl no pl pt pt-br se si tr";

/// The zones in `zone.tab` of the tz database 2014a, in the public domain.
const TIME_ZONES: &str = "\
    Africa/Abidjan Africa/Accra Africa/Addis_Ababa Africa/Algiers Africa/Asmara Africa/Bamako Africa/Bangui \
    Africa/Banjul Africa/Bissau Africa/Blantyre Africa/Brazzaville Africa/Bujumbura Africa/Cairo \
    Africa/Casablanca Africa/Ceuta Africa/Conakry Africa/Dakar Africa/Dar_es_Salaam Africa/Djibouti \
    Africa/Douala Africa/El_Aaiun Africa/Freetown Africa/Gaborone Africa/Harare Africa/Johannesburg Africa/Juba \
    Africa/Kampala Africa/Khartoum Africa/Kigali Africa/Kinshasa Africa/Lagos Africa/Libreville Africa/Lome \
    Africa/Luanda Africa/Lubumbashi Africa/Lusaka Africa/Malabo Africa/Maputo Africa/Maseru Africa/Mbabane \
    Africa/Mogadishu Africa/Monrovia Africa/Nairobi Africa/Ndjamena Africa/Niamey Africa/Nouakchott \
    Africa/Ouagadougou Africa/Porto-Novo Africa/Sao_Tome Africa/Tripoli Africa/Tunis Africa/Windhoek \
    America/Adak America/Anchorage America/Anguilla America/Antigua America/Araguaina \
    America/Argentina/Buenos_Aires America/Argentina/Catamarca America/Argentina/Cordoba \
    America/Argentina/Jujuy America/Argentina/La_Rioja America/Argentina/Mendoza America/Argentina/Rio_Gallegos \
    America/Argentina/Salta America/Argentina/San_Juan America/Argentina/San_Luis America/Argentina/Tucuman \
    America/Argentina/Ushuaia America/Aruba America/Asuncion America/Atikokan America/Bahia \
    America/Bahia_Banderas America/Barbados America/Belem America/Belize America/Blanc-Sablon America/Boa_Vista \
    America/Bogota America/Boise America/Cambridge_Bay America/Campo_Grande America/Cancun America/Caracas \
    America/Cayenne America/Cayman America/Chicago America/Chihuahua America/Costa_Rica America/Creston \
    America/Cuiaba America/Curacao America/Danmarkshavn America/Dawson America/Dawson_Creek America/Denver \
    America/Detroit America/Dominica America/Edmonton America/Eirunepe America/El_Salvador America/Fortaleza \
    America/Glace_Bay America/Godthab America/Goose_Bay America/Grand_Turk America/Grenada America/Guadeloupe \
    America/Guatemala America/Guayaquil America/Guyana America/Halifax America/Havana America/Hermosillo \
    America/Indiana/Indianapolis America/Indiana/Knox America/Indiana/Marengo America/Indiana/Petersburg \
    America/Indiana/Tell_City America/Indiana/Vevay America/Indiana/Vincennes America/Indiana/Winamac \
    America/Inuvik America/Iqaluit America/Jamaica America/Juneau America/Kentucky/Louisville \
    America/Kentucky/Monticello America/Kralendijk America/La_Paz America/Lima America/Los_Angeles \
    America/Lower_Princes America/Maceio America/Managua America/Manaus America/Marigot America/Martinique \
    America/Matamoros America/Mazatlan America/Menominee America/Merida America/Metlakatla America/Mexico_City \
    America/Miquelon America/Moncton America/Monterrey America/Montevideo America/Montserrat America/Nassau \
    America/New_York America/Nipigon America/Nome America/Noronha America/North_Dakota/Beulah \
    America/North_Dakota/Center America/North_Dakota/New_Salem America/Ojinaga America/Panama \
    America/Pangnirtung America/Paramaribo America/Phoenix America/Port-au-Prince America/Port_of_Spain \
    America/Porto_Velho America/Puerto_Rico America/Rainy_River America/Rankin_Inlet America/Recife \
    America/Regina America/Resolute America/Rio_Branco America/Santa_Isabel America/Santarem America/Santiago \
    America/Santo_Domingo America/Sao_Paulo America/Scoresbysund America/Sitka America/St_Barthelemy \
    America/St_Johns America/St_Kitts America/St_Lucia America/St_Thomas America/St_Vincent \
    America/Swift_Current America/Tegucigalpa America/Thule America/Thunder_Bay America/Tijuana America/Toronto \
    America/Tortola America/Vancouver America/Whitehorse America/Winnipeg America/Yakutat America/Yellowknife \
    Antarctica/Casey Antarctica/Davis Antarctica/DumontDUrville Antarctica/Macquarie Antarctica/Mawson \
    Antarctica/McMurdo Antarctica/Palmer Antarctica/Rothera Antarctica/Syowa Antarctica/Vostok \
    Arctic/Longyearbyen Asia/Aden Asia/Almaty Asia/Amman Asia/Anadyr Asia/Aqtau Asia/Aqtobe Asia/Ashgabat \
    Asia/Baghdad Asia/Bahrain Asia/Baku Asia/Bangkok Asia/Beirut Asia/Bishkek Asia/Brunei Asia/Choibalsan \
    Asia/Chongqing Asia/Colombo Asia/Damascus Asia/Dhaka Asia/Dili Asia/Dubai Asia/Dushanbe Asia/Gaza \
    Asia/Harbin Asia/Hebron Asia/Ho_Chi_Minh Asia/Hong_Kong Asia/Hovd Asia/Irkutsk Asia/Jakarta Asia/Jayapura \
    Asia/Jerusalem Asia/Kabul Asia/Kamchatka Asia/Karachi Asia/Kashgar Asia/Kathmandu Asia/Khandyga \
    Asia/Kolkata Asia/Krasnoyarsk Asia/Kuala_Lumpur Asia/Kuching Asia/Kuwait Asia/Macau Asia/Magadan \
    Asia/Makassar Asia/Manila Asia/Muscat Asia/Nicosia Asia/Novokuznetsk Asia/Novosibirsk Asia/Omsk Asia/Oral \
    Asia/Phnom_Penh Asia/Pontianak Asia/Pyongyang Asia/Qatar Asia/Qyzylorda Asia/Rangoon Asia/Riyadh \
    Asia/Sakhalin Asia/Samarkand Asia/Seoul Asia/Shanghai Asia/Singapore Asia/Taipei Asia/Tashkent Asia/Tbilisi \
    Asia/Tehran Asia/Thimphu Asia/Tokyo Asia/Ulaanbaatar Asia/Urumqi Asia/Ust-Nera Asia/Vientiane \
    Asia/Vladivostok Asia/Yakutsk Asia/Yekaterinburg Asia/Yerevan Atlantic/Azores Atlantic/Bermuda \
    Atlantic/Canary Atlantic/Cape_Verde Atlantic/Faroe Atlantic/Madeira Atlantic/Reykjavik \
    Atlantic/South_Georgia Atlantic/St_Helena Atlantic/Stanley Australia/Adelaide Australia/Brisbane \
    Australia/Broken_Hill Australia/Currie Australia/Darwin Australia/Eucla Australia/Hobart Australia/Lindeman \
    Australia/Lord_Howe Australia/Melbourne Australia/Perth Australia/Sydney Europe/Amsterdam Europe/Andorra \
    Europe/Athens Europe/Belgrade Europe/Berlin Europe/Bratislava Europe/Brussels Europe/Bucharest \
    Europe/Budapest Europe/Busingen Europe/Chisinau Europe/Copenhagen Europe/Dublin Europe/Gibraltar \
    Europe/Guernsey Europe/Helsinki Europe/Isle_of_Man Europe/Istanbul Europe/Jersey Europe/Kaliningrad \
    Europe/Kiev Europe/Lisbon Europe/Ljubljana Europe/London Europe/Luxembourg Europe/Madrid Europe/Malta \
    Europe/Mariehamn Europe/Minsk Europe/Monaco Europe/Moscow Europe/Oslo Europe/Paris Europe/Podgorica \
    Europe/Prague Europe/Riga Europe/Rome Europe/Samara Europe/San_Marino Europe/Sarajevo Europe/Simferopol \
    Europe/Skopje Europe/Sofia Europe/Stockholm Europe/Tallinn Europe/Tirane Europe/Uzhgorod Europe/Vaduz \
    Europe/Vatican Europe/Vienna Europe/Vilnius Europe/Volgograd Europe/Warsaw Europe/Zagreb Europe/Zaporozhye \
    Europe/Zurich Indian/Antananarivo Indian/Chagos Indian/Christmas Indian/Cocos Indian/Comoro \
    Indian/Kerguelen Indian/Mahe Indian/Maldives Indian/Mauritius Indian/Mayotte Indian/Reunion Pacific/Apia \
    Pacific/Auckland Pacific/Chatham Pacific/Chuuk Pacific/Easter Pacific/Efate Pacific/Enderbury \
    Pacific/Fakaofo Pacific/Fiji Pacific/Funafuti Pacific/Galapagos Pacific/Gambier Pacific/Guadalcanal \
    Pacific/Guam Pacific/Honolulu Pacific/Johnston Pacific/Kiritimati Pacific/Kosrae Pacific/Kwajalein \
    Pacific/Majuro Pacific/Marquesas Pacific/Midway Pacific/Nauru Pacific/Niue Pacific/Norfolk Pacific/Noumea \
    Pacific/Pago_Pago Pacific/Palau Pacific/Pitcairn Pacific/Pohnpei Pacific/Port_Moresby Pacific/Rarotonga \
    Pacific/Saipan Pacific/Tahiti Pacific/Tarawa Pacific/Tongatapu Pacific/Wake Pacific/Wallis";

/// The zones that `zone.tab` has gained by 2025b, which Debian 13 was released with.
const ADDED_TIME_ZONES: &str = "\
    America/Ciudad_Juarez America/Coyhaique America/Fort_Nelson America/Nuuk America/Punta_Arenas \
    Antarctica/Troll Asia/Atyrau Asia/Barnaul Asia/Chita Asia/Famagusta Asia/Qostanay Asia/Srednekolymsk \
    Asia/Tomsk Asia/Yangon Europe/Astrakhan Europe/Kirov Europe/Kyiv Europe/Saratov Europe/Ulyanovsk \
    Pacific/Bougainville Pacific/Kanton";

/// The zones that it has lost by then.
const REMOVED_TIME_ZONES: &str = "\
    America/Godthab America/Nipigon America/Pangnirtung America/Rainy_River America/Santa_Isabel \
    America/Thunder_Bay America/Yellowknife Asia/Choibalsan Asia/Chongqing Asia/Harbin Asia/Kashgar \
    Asia/Rangoon Australia/Currie Europe/Kiev Europe/Uzhgorod Europe/Zaporozhye Pacific/Enderbury \
    Pacific/Johnston";

impl KnownNames {
    /// The names that the installer of Proxmox VE 9 knows.
    pub fn builtin_for_pve9() -> Self {
        let mut names = Self::builtin();
        names.source = "Proxmox VE 9";
        names
            .zones
            .extend(ADDED_TIME_ZONES.split_whitespace().map(str::to_owned));
        for zone in REMOVED_TIME_ZONES.split_whitespace() {
            names.zones.remove(zone);
        }
        names
    }

    /// The names that the installer of Proxmox VE 3.2 knows.
    pub fn builtin() -> Self {
        let [countries, keyboards, zones] = [COUNTRY_CODES, KEYBOARD_IDS, TIME_ZONES]
            .map(|list| list.split_whitespace().map(str::to_owned).collect());
        Self {
            source: "Proxmox VE 3.2",
            countries,
            keyboards,
            zones,
        }
    }
}
